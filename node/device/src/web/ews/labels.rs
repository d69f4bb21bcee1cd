//! The words with which pages label counters and supplies, in the languages of printers' panels.
//!
//! A list has fragments in lower case, separated by `|`. A space in a fragment also matches punctuation and either end
//! of a label, so ` cor ` is a whole word. Profiles use the same lists, through `means` and `supply_kind`.

use quire_proto::reading::SupplyKind;

use crate::mib::supply::kind_of_name;

pub(super) const TOTAL_WORDS: &str = "total|gesamt|totaal|i alt|yhteensä|razem|łącznie|celkem|összes|toplam|всего\
    |итого|合計|总|總|합계|전체";

pub(super) const BLACK: &str = "black|b & w|b&w| b/w |negro|negre| b/n | byn |noir| n/b | n&b | n & b |schwarz|s/w\
    | sw | nero |preto| p&b | p/b | pb |zwart| z/w |svart| sort |sort/|sort-| s/h |musta|czarn|čern| čb |fekete|siyah\
    |черно|чёрно|черны|чёрны| ч/б |白黒|モノクロ|黑白|黑色|흑백";

/// Most makers mean black by these words. Ricoh may mean a single colour.
const MONOCHROME: &str = " mono |monochrom|monocrom|monokrom|монохром|单色|單色|모노";

pub(super) const COLOURED: &str = "color|colour|couleur|farb| cor | cores |kleur|färg|farve|farge|väri|kolor|barev\
    |barva|színes|renkli|цвет|カラー|彩色|全彩|컬러|칼라";

pub(super) const COPY: &str = "copy|copi|cópi|kopi|kopí|másol|копи|コピー|复印|影印|복사";

pub(super) const PRINT: &str = "print|imprim| impresión | impresas | impresos | impressão | impressas | impression |druck\
    |stampa|druk|utskrift|udskr|tulost|tisk|nyomtat|yazdır|печат|プリント|印刷|打印|列印|인쇄";

pub(super) const PRINTER: &str = "printer|impresora|impressora|imprimante|drucker|stampante|skrivare|skriver|tulostin\
    |drukarka|tiskárna|nyomtató|yazıcı|принтер|プリンタ|打印|印表|프린터";

pub(super) const FAX: &str = "fax|faks|facsimil|télécopie|факс|ファクス|ファックス|传真|傳真|팩스";

pub(super) const SCAN: &str = "scan|escán|escan|escàn|numéris|digitaliz|skan|sken|szken|lapolvas|tarayıcı|tarama\
    |скан|スキャ|扫描|掃描|스캐|스캔";

/// The scanner's glass.
pub(super) const FLATBED: &str = "flatbed|vorlagenglas|flachbett|vitre du scanner|scanner à plat|cristal de escaneado\
    |superficie plana|piano scanner|vidro do scanner|mesa|glasplaat|szyba skanera";

pub(super) const JAM: &str = "jam|stau|bourrage|atasco|incepp|atolamento|encravamento|storing|zacię";

pub(super) const EMAIL: &str = "mail|courriel|correo|e-post|sähköposti";

pub(super) const SEND: &str = "send|/tx|transmi|trasmi|envío|envio|envia|envoi|envoy|invio|invia|verzend|übertrag\
    |sänd|lähet|wysył|odesl|küld|gönder|отправ|передач|送信|发送|傳送|송신";

pub(super) const LARGE_SIZE: &str =
    "large|grand|groß|groot|grote|duż|velk|больш|大判|大サイズ|大尺寸|大幅面|대형";

/// Paper sizes have the same names in every language.
pub(super) const PAPER_SIZE: &str = "a3|a4|a5|b4|b5|dlt|ledger|tabloid|letter|legal|11x17";

pub(super) const SHEETS: &str = "sheet|blatt|blätter|feuille|hoja|fogli|folha|vellen|arkusz|лист";

pub(super) const TWO_SIDED: &str = "duplex|dúplex|dupleks|2 sided|2-sided|two-sided|dos caras|2 caras|doble cara\
    |recto verso|recto-verso|recto/verso|2-seitig|beidseitig|zweiseitig|doppelseitig|retro|frente e verso\
    |frente/verso|2 lados|dubbelzijdig|tweezijdig|2-zijdig|dubbelsidig|2-sidig|tosidig|dobbeltsidet|kaksipuol\
    |dwustron|2-stron|oboustran|kétoldal|çift taraf|двусторон|двухсторон|дуплекс|両面|双面|雙面|양면";

/// The count of all pages, where a page has other counts beside it.
pub(super) const PAGE_COUNT: &str = "page count|seitenzähler|seitenzahl|seitenanzahl|compteur de page|compteur page\
    |nombre de pages|contador de pág|contador pág|cómputo de pág|recuento de pág|contagem de pág|contatore pag\
    |contapagine|conteggio pag|paginateller|aantal pagina|licznik stron|liczba stron|sidräknare|antal sidor\
    |sidetæller|sideteller|sideantal|sivulaskuri|sivumäärä|počítadlo str|počet str|oldalszám|sayfa say\
    |счетчик страниц|счётчик страниц|число страниц|ページカウン|ページ数|页数|页面计数|頁數|페이지 수|페이지 카운";

pub(super) const SERIAL: &str = " serial n| serie | série |seriennr|seriennum|serienr|serienum|seryjn\
    |sériov|sarjanum|sorozatsz| seri n|серийн|シリアル|製造番号|序列号|序號|일련|시리얼";

pub(super) const MODEL: &str = "model|modèle|модел|モデル|型号|型號|모델";

pub(super) const FIRMWARE: &str =
    "firmware|micrologiciel|microprogramme|прошивк|ファームウェア|固件|韌體|펌웨어";

/// The lists that profiles can name, besides `mono` and `color`.
const TERMS: [(&str, &str); 17] = [
    ("total", TOTAL_WORDS),
    ("page-count", PAGE_COUNT),
    ("print", PRINT),
    ("copy", COPY),
    ("fax", FAX),
    ("scan", SCAN),
    ("flatbed", FLATBED),
    ("jam", JAM),
    ("send", SEND),
    ("email", EMAIL),
    ("duplex", TWO_SIDED),
    ("large", LARGE_SIZE),
    ("paper-size", PAPER_SIZE),
    ("sheets", SHEETS),
    ("serial", SERIAL),
    ("model", MODEL),
    ("firmware", FIRMWARE),
];

/// The first list that matches decides, because a waste box or a drum may have toner or cartridge in its name.
const SUPPLY_KINDS: [(SupplyKind, &str); 8] = [
    (
        SupplyKind::WasteToner,
        "residu|resídu|usagé|récupér|scarto|recupero|afval|zużyt|odpad|отработ|廃|废|廢|폐",
    ),
    (SupplyKind::Other, "develop|dévelop|revelad|entwickl|svilupp|grapa|agrafe|grampo"),
    (
        SupplyKind::MaintenanceKit,
        "mainten|manten|manuten|wartung|onderhoud|konserw|обслуж|メンテナンス|维护|유지",
    ),
    (SupplyKind::Fuser, "fusor|fusão|fusion| four |utrwal|термоблок|定着|定影|정착"),
    (
        SupplyKind::Transfer,
        "transfert|trasferim|correa|correia|courroie|cinghia|ремень|転写|ベルト|转印|전사",
    ),
    (
        SupplyKind::Drum,
        "tambo|tamburo|imagen|imagem|imagerie|d'image|immagin|belichtung|bildeinheit|beeldverw|fotocond|fotoleiter\
         |photocond| pc kit |bęb|obrazuj|барабан|ドラム|イメージング|硒鼓|感光|成像|드럼|이미징",
    ),
    (SupplyKind::Ink, "tinta|inchiostro| inkt|чернил|インク|墨水|잉크"),
    (
        SupplyKind::Toner,
        "tóner|cartridge|cartuch|cartouche|cartucc|kassette|kaseta|тонер|картридж|トナー|カートリッジ|碳粉|墨粉|토너\
         |카트리지",
    ),
];

/// What a counter's label says about colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColorMode {
    Mono,
    Color,
}

/// Whether a label contains one of the words.
pub(super) fn contains_any(label: &str, words: &str) -> bool {
    let lower = label.to_lowercase();
    let parts = lower.split(|c: char| c.is_whitespace() || ".,:;()*".contains(c));
    let parts: Vec<&str> = parts.filter(|part| !part.is_empty()).collect();

    let padded = format!(" {} ", parts.join(" "));
    words.split('|').any(|word| padded.contains(word))
}

/// `None` for a label that names neither black nor colour, or both.
pub(super) fn color_mode(label: &str) -> Option<ColorMode> {
    let is_mono = contains_any(label, BLACK) || contains_any(label, MONOCHROME);
    match (is_mono, contains_any(label, COLOURED)) {
        (true, false) => Some(ColorMode::Mono),
        (false, true) => Some(ColorMode::Color),
        (true, true) | (false, false) => None,
    }
}

/// Mono and colour from the first two adjacent rows that are labelled so, in either order, and add up to `total`.
pub(super) fn find_split(rows: &[(&str, u64)], total: u64) -> Option<(u64, u64)> {
    rows.windows(2).filter(|pair| pair[0].1 + pair[1].1 == total).find_map(|pair| {
        match (color_mode(pair[0].0)?, color_mode(pair[1].0)?) {
            (ColorMode::Mono, ColorMode::Color) => Some((pair[0].1, pair[1].1)),
            (ColorMode::Color, ColorMode::Mono) => Some((pair[1].1, pair[0].1)),
            (ColorMode::Mono, ColorMode::Mono) | (ColorMode::Color, ColorMode::Color) => None,
        }
    })
}

/// Whether a label counts copies. The French word for a fax contains that for a copy.
pub(super) fn is_copy(label: &str) -> bool {
    contains_any(label, COPY) && !contains_any(label, FAX)
}

/// Whether a label has a word for `term`. The error lists the terms.
pub(crate) fn means(label: &str, term: &str) -> Result<bool, String> {
    match term {
        "mono" => Ok(color_mode(label) == Some(ColorMode::Mono)),
        "color" => Ok(color_mode(label) == Some(ColorMode::Color)),
        "copy" => Ok(is_copy(label)),
        _ => match TERMS.iter().find(|(name, _)| *name == term) {
            Some((_, words)) => Ok(contains_any(label, words)),
            None => {
                let names = TERMS.map(|(name, _)| name).join(", ");
                Err(format!("`{term}` is not a term: there are mono, color, {names}"))
            }
        },
    }
}

/// The kind of supply that a page calls `name`. A cartridge without a further word holds toner.
pub(crate) fn supply_kind(name: &str) -> SupplyKind {
    let kind = kind_of_name(None, None, &name.to_lowercase());
    if !matches!(kind, SupplyKind::Toner | SupplyKind::Other) {
        return kind;
    }

    SUPPLY_KINDS.iter().find(|(_, words)| contains_any(name, words)).map_or(kind, |(kind, _)| *kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_names_a_colour_mode_only_if_it_is_unambiguous() {
        for label in
            ["B&W Copy", "Páginas B/N:", "Impr. en ByN", "Total (N&B)", "Monocromo", "흑백", "Sort/hvid"]
        {
            assert_eq!(color_mode(label), Some(ColorMode::Mono), "{label}");
        }
        for label in ["Color", "Páginas a cores", "Farbseiten", "カラー"] {
            assert_eq!(color_mode(label), Some(ColorMode::Color), "{label}");
        }
        for label in ["Black + Color", "Mono Color", "Bac de sortie", "Correo", "Género", "Σύνολο"] {
            assert_eq!(color_mode(label), None, "{label}");
        }
    }

    #[test]
    fn split_needs_both_labels_and_their_sum() {
        assert_eq!(find_split(&[("Farbe", 3), ("S/W", 7)], 10), Some((7, 3)));
        assert_eq!(find_split(&[("Farbe", 3), ("S/W", 7)], 11), None);
        assert_eq!(find_split(&[("Duplex", 3), ("Simplex", 7)], 10), None);
    }

    #[test]
    fn supply_kind_is_found_in_other_languages() {
        for (name, kind) in [
            ("Cartucho negro", SupplyKind::Toner),
            ("Cartucho de tóner residual", SupplyKind::WasteToner),
            ("Cartouche tambour", SupplyKind::Drum),
            ("Unidad imagen Duración restante:", SupplyKind::Drum),
            ("Staple Cartridge", SupplyKind::Staples),
            ("Bandeja 1", SupplyKind::Other),
        ] {
            assert_eq!(supply_kind(name), kind, "{name}");
        }
    }

    #[test]
    fn unknown_term_is_refused_with_the_known_ones() {
        assert_eq!(means("Télécopie", "copy"), Ok(false));
        assert!(means("Black", "black").unwrap_err().contains("mono, color, total"));
    }
}
