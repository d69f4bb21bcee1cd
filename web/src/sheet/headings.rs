//! The columns that imports read, and the usual spellings of their headings.
//!
//! Words are compared by their letters and digits alone, so case, spaces, accents and punctuation do not matter.

use std::collections::HashMap;
use std::sync::LazyLock;

use quire_proto::input::fold_word;
use serde::{Deserialize, Serialize};

/// What a column holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum SheetColumn {
    Unused,
    Customer,
    AccountNumber,
    Site,
    SiteAccountNumber,
    Address,
    PostalCode,
    City,
    Region,
    Country,
    Contact,
    Email,
    Phone,
    Notes,
    Serial,
    Make,
    Model,
    EquipmentId,
    IpAddress,
    Managed,
    MeterDate,
    Total,
    Mono,
    Color,
    /// Quire's id of a device, as its own export has it. Only the equipment import reads it.
    #[value(skip)]
    #[serde(skip)]
    Device,
}

impl SheetColumn {
    /// Its name within a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Unused => "not used",
            Self::Customer => "customer",
            Self::AccountNumber => "account number",
            Self::Site => "site",
            Self::SiteAccountNumber => "site's account number",
            Self::Address => "address",
            Self::PostalCode => "postal code",
            Self::City => "city",
            Self::Region => "state or province",
            Self::Country => "country",
            Self::Contact => "contact",
            Self::Email => "email",
            Self::Phone => "phone",
            Self::Notes => "notes",
            Self::Serial => "serial number",
            Self::Make => "make",
            Self::Model => "model",
            Self::EquipmentId => "equipment ID",
            Self::IpAddress => "IP address",
            Self::Managed => "managed",
            Self::MeterDate => "meter date",
            Self::Total => "total meter",
            Self::Mono => "monochrome meter",
            Self::Color => "colour meter",
            Self::Device => "device",
        }
    }
}

/// Each column's usual headings in English, German, French, Spanish, Italian and Dutch. A language does not repeat the
/// headings of an earlier one.
///
/// `#` stands for any of [`NUMBER_WORDS`], and `*` for any of [`METER_WORDS`], before or after the rest. `?` marks a
/// second choice, which is not read if a better heading names the same column. Words that often mean something else
/// are left out: `Date`, `Location`, `Equipment`, `State`.
const HEADINGS: &[(SheetColumn, [&str; 6])] = &[
    (
        SheetColumn::Customer,
        [
            "Customer, Customer name, Client, Client name, Company, Company name, ?Entity, ?Entity name",
            "Kunde, Kundenname, ?Firma, ?Firmenname",
            "Nom du client, Nom client, ?Société, ?Raison sociale",
            "Cliente, Nombre del cliente, Nombre cliente, ?Empresa, ?Razón social",
            "Nome cliente, ?Azienda, ?Ragione sociale",
            "Klant, Klantnaam, ?Bedrijf, ?Bedrijfsnaam",
        ],
    ),
    (
        SheetColumn::AccountNumber,
        [
            "Account #, Acct #, Customer #, ?Customer ID, ?Cust #, ?Client #, ?Customer code",
            "Kunden #, Kd #, Knd #, ?Debitor, ?Debitoren #",
            "# client, # de client, ?Code client, ?# de compte",
            "# cliente, # de cliente, ?Código cliente, ?Código de cliente",
            "?Codice cliente, ?Cod. cliente",
            "Klant #, ?Debiteur #, ?Debiteuren #",
        ],
    ),
    (
        SheetColumn::Site,
        [
            "Site, Site name",
            "Standort, ?Standortname, ?Filiale",
            "Nom du site, ?Établissement",
            "Sede, ?Sitio, ?Sucursal",
            "Nome sede",
            "Vestiging, ?Vestigingsnaam",
        ],
    ),
    (
        SheetColumn::SiteAccountNumber,
        ["Site account #", "Standort #", "?Code site", "?Código de sede", "?Codice sede", "Vestigings #"],
    ),
    (
        SheetColumn::Address,
        [
            "Address, Street, Street address, Postal address, Delivery address",
            "Adresse, Anschrift, Straße, ?Str., ?Straße und Hausnummer, ?Lieferadresse",
            "?Rue, ?Adresse de livraison",
            "Dirección, ?Domicilio, ?Calle",
            "Indirizzo, ?Via",
            "Adres, ?Straat",
        ],
    ),
    (
        SheetColumn::PostalCode,
        [
            "Postal code, Postcode, ZIP, ZIP code",
            "PLZ, Postleitzahl",
            "Code postal, ?CP",
            "Código postal",
            "CAP, Codice postale",
            "",
        ],
    ),
    (
        SheetColumn::City,
        [
            "City, Town",
            "Ort, ?Stadt",
            "Ville, ?Commune",
            "Ciudad, ?Población, ?Localidad",
            "Città, ?Comune, ?Località",
            "Plaats, ?Woonplaats",
        ],
    ),
    (SheetColumn::Region, ["Province, State/Province", "", "", "Provincia", "", "Provincie"]),
    (SheetColumn::Country, ["Country", "Land", "Pays", "País", "Paese, Nazione", ""]),
    (
        SheetColumn::Contact,
        [
            "Contact, Contact name, Contact person",
            "Ansprechpartner, Ansprechpartnerin, ?Kontakt, ?Kontaktperson",
            "Nom du contact, ?Interlocuteur",
            "Contacto, Persona de contacto",
            "Referente, ?Contatto",
            "Contactpersoon",
        ],
    ),
    (
        SheetColumn::Email,
        [
            "Email, Email address, Contact email, ?Mail",
            "E-Mail-Adresse, ?Mailadresse",
            "Courriel, Adresse e-mail, ?Adresse mail",
            "Correo electrónico, ?Correo",
            "Indirizzo e-mail, Posta elettronica",
            "E-mailadres",
        ],
    ),
    (
        SheetColumn::Phone,
        [
            "Phone, Phone #, Telephone, Telephone #, Contact phone, ?Tel, ?Tel #",
            "Telefon, Telefon #, ?Rufnummer",
            "# de téléphone",
            "Teléfono, # de teléfono",
            "# di telefono",
            "Telefoon, Telefoon #",
        ],
    ),
    (
        SheetColumn::Notes,
        [
            "Customer notes, Site notes, ?Notes",
            "?Notizen, ?Bemerkung, ?Bemerkungen",
            "?Remarques",
            "?Notas, ?Observaciones",
            "?Note",
            "?Opmerkingen, ?Notities",
        ],
    ),
    (
        SheetColumn::Serial,
        [
            "Serial, Serial #, Ser, Ser #, S/N, S/N #, Device serial, Device serial #, Printer serial, \
             Printer serial #, Machine serial, Machine serial #",
            "Serien, Serien #, S-Nr.",
            "# de série, # série, ?Matricule",
            "# de serie",
            "# di serie, Matricola, Seriale, # seriale",
            "Serie #",
        ],
    ),
    (
        SheetColumn::Make,
        [
            "Make, Manufacturer, Vendor, ?Brand",
            "Hersteller, ?Marke, ?Fabrikat",
            "Fabricant, ?Marque",
            "Fabricante, ?Marca",
            "Produttore",
            "Fabrikant, ?Merk",
        ],
    ),
    (
        SheetColumn::Model,
        ["Model, Model name", "Modell, ?Gerätemodell, ?Gerätetyp", "Modèle", "Modelo", "Modello", ""],
    ),
    (
        SheetColumn::EquipmentId,
        [
            "Equipment #, Equip #, EQ #, Eqp #, Machine #, ?Asset ID",
            "Geräte #, Gerät #",
            "# d'équipement, # équipement, ?# machine, ?# de machine",
            "# de equipo, # equipo",
            "# apparecchiatura, ?# macchina, ?Codice macchina",
            "Apparaat #",
        ],
    ),
    (
        SheetColumn::IpAddress,
        ["IP, IP address", "IP-Adresse", "Adresse IP", "Dirección IP", "Indirizzo IP", "IP-adres"],
    ),
    (
        SheetColumn::Managed,
        [
            "Managed, Is managed, Managed device, Managed status, Under contract, On contract",
            "Verwaltet, ?Unter Vertrag, ?Im Vertrag",
            "Géré, ?Sous contrat",
            "Gestionado, ?Bajo contrato",
            "Gestito, ?Sotto contratto",
            "Beheerd, ?Onder contract",
        ],
    ),
    (
        SheetColumn::MeterDate,
        [
            "Meter date, Last meter date, Reading date, Meter timestamp, Latest meter timestamp, \
             ?Read date, ?Meter reading date",
            "Ablesedatum, Zählerdatum, Zählerstandsdatum, Datum Zählerstand, Zählerstand Datum, \
             Zählerstand vom, Abgelesen am, ?Stichtag",
            "Date de relevé, Date du relevé, Date relevé, Date compteur",
            "Fecha de lectura, Fecha lectura, Fecha contador",
            "Data lettura, Data di lettura, Data contatore",
            "Opnamedatum, Tellerdatum, Datum tellerstand",
        ],
    ),
    (
        SheetColumn::Total,
        [
            "Total, Total *, Total pages, ?Meter reading",
            "Gesamt, Gesamt *, ?Zählerstand",
            "?Compteur",
            "?Contador",
            "Totale, Totale *, ?Contatore",
            "Totaal, Totaal *, ?Tellerstand",
        ],
    ),
    (
        SheetColumn::Mono,
        [
            "Mono *, Monochrome *, Black *, B/W *, Black and white *, ?Mono, ?Monochrome, ?Black, ?B/W",
            "S/W *, Schwarz *, Schwarzweiß *, ?S/W, ?Schwarz, ?Schwarzweiß",
            "N&B *, Noir *, Noir et blanc *, ?N&B, ?Noir, ?Noir et blanc",
            "B/N *, Negro *, Blanco y negro *, Monocromo *, ?B/N, ?Negro, ?Blanco y negro",
            "Nero *, Bianco e nero *, ?Nero, ?Bianco e nero",
            "Z/W *, Zwart *, Zwart-wit *, ?Z/W, ?Zwart, ?Zwart-wit",
        ],
    ),
    (
        SheetColumn::Color,
        [
            "Color *, Colour *, ?Color, ?Colour",
            "Farbe *, Farb *, ?Farbe",
            "Couleur *, ?Couleur",
            "",
            "Colore *, Colori *, ?Colore",
            "Kleur *, Kleuren *, ?Kleur",
        ],
    ),
    (SheetColumn::Device, ["Device ID, ?Device, ?ID", "", "", "", "", ""]),
];
const NUMBER_WORDS: &str = "Number, Nummer, Numero, Num, Nbr, No, Nr, N, ID";
const METER_WORDS: &str = "Meter, Meter reading, Counter, Total, Zähler, Zählerstand, Gesamt, Compteur, Contador, \
    Contatore, Totale, Teller, Tellerstand, Totaal";

/// What a heading names.
#[derive(Clone, Copy)]
struct HeadingMeaning {
    column: SheetColumn,
    is_second_choice: bool,
}

/// [`HEADINGS`] by folded spelling, because every cell of a file is looked up. A later entry replaces an earlier one.
static MEANINGS: LazyLock<HashMap<String, HeadingMeaning>> =
    LazyLock::new(|| spellings().into_iter().collect());

/// Expands [`HEADINGS`] into all folded spellings.
fn spellings() -> Vec<(String, HeadingMeaning)> {
    let mut all = Vec::new();
    for (column, languages) in HEADINGS {
        for entry in languages.iter().flat_map(|list| list.split(", ")).filter(|entry| !entry.is_empty()) {
            let meaning = HeadingMeaning { column: *column, is_second_choice: entry.starts_with('?') };
            let forms: Vec<String> = if entry.contains('*') {
                let both_orders = |word: &str| [format!("{entry}{word}"), format!("{word}{entry}")];
                METER_WORDS.split(", ").flat_map(both_orders).collect()
            } else if entry.contains('#') {
                NUMBER_WORDS.split(", ").map(|word| entry.replace('#', word)).collect()
            } else {
                vec![entry.to_owned()]
            };

            for form in forms {
                all.push((fold_word(&form.replace('ä', "ae").replace('ß', "ss")), meaning));
                all.push((fold_word(&form), meaning));
            }
        }
    }
    all
}

/// Looks a heading up. A remark in brackets is ignored, as in `Managed (yes/no)`, unless it is part of a known heading,
/// as in `Total (colour)`.
fn meaning_of(heading: &str) -> Option<HeadingMeaning> {
    exact_meaning_of(heading).or_else(|| {
        let (before_remark, _) = heading.split_once(['(', '['])?;
        exact_meaning_of(before_remark)
    })
}

fn exact_meaning_of(heading: &str) -> Option<HeadingMeaning> {
    if heading.bytes().any(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let word = fold_word(&heading.replace('#', "no"));
    // Only the Managed column may end in "yes/no".
    let question = ["yesno", "yn", "janein", "jn"].iter().find_map(|ending| word.strip_suffix(ending));
    let managed =
        question.and_then(|rest| MEANINGS.get(rest)).filter(|meaning| meaning.column == SheetColumn::Managed);
    managed.or(MEANINGS.get(&word)).copied()
}

/// The column that a heading names.
pub fn column_of(heading: &str) -> Option<SheetColumn> {
    meaning_of(heading).map(|meaning| meaning.column)
}

/// Whether any better heading for the same column takes precedence over this one.
pub fn is_second_choice(heading: &str) -> bool {
    meaning_of(heading).is_some_and(|meaning| meaning.is_second_choice)
}

/// Whether a known heading probably means something else in this header.
pub fn is_misleading(heading: &str, header: &[(&str, SheetColumn)]) -> bool {
    let Some(meaning) = meaning_of(heading).filter(|meaning| meaning.is_second_choice) else { return false };
    let has_plain = |wanted: SheetColumn| {
        header.iter().any(|(other, column)| *column == wanted && is_second_choice(other))
    };

    match meaning.column {
        // Beside serial numbers, plain "Notes" are about the machine.
        SheetColumn::Notes => header.iter().any(|(_, column)| *column == SheetColumn::Serial),
        // "Colour" or "Black" without the other is a property of the machine, or a toner level.
        SheetColumn::Color => !has_plain(SheetColumn::Mono),
        SheetColumn::Mono => !(has_plain(SheetColumn::Color) || fold_word(heading).starts_with("mono")),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_of_import_column_headings_are_recognised() {
        for (column, headings) in [
            (
                Some(SheetColumn::Serial),
                &["SERIAL", "Serial\u{a0}No.", "serial_number", "S/N", "Serial #"][..],
            ),
            (Some(SheetColumn::Serial), &["Seriennummer", "Serial\nnumber"]),
            (Some(SheetColumn::EquipmentId), &["equipment_id", "Equip. #", "EQ No", "Gerätenummer"]),
            (Some(SheetColumn::Managed), &["Managed?", "managed (Y/N)", "Managed Y/N", "Is managed"]),
            (None, &["asset", "Equipment", "Unmanaged", "Serial numbers of our fleet", ""]),
        ] {
            for heading in headings {
                assert_eq!(column_of(heading), column, "{heading}");
            }
        }
    }

    #[test]
    fn no_heading_spelling_maps_to_two_import_columns() {
        for (word, meaning) in spellings() {
            assert_eq!(MEANINGS[&word].column, meaning.column, "{word}");
        }
    }
}
