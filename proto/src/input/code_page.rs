//! Recognition of UTF-8 that was decoded in a Windows code page, as Windows PowerShell does with a program's output.
//!
//! Such a text is valid UTF-8 again once it is encoded in that code page. By chance, so are some real words, such as
//! "Věž" in 852 and "сад" in 866. A text therefore counts as garbled only if the result is the more likely of the two.

use encoding_rs::{
    BIG5, EUC_KR, Encoding, GBK, IBM866, SHIFT_JIS, WINDOWS_874, WINDOWS_1250, WINDOWS_1251, WINDOWS_1252,
    WINDOWS_1253, WINDOWS_1254, WINDOWS_1255, WINDOWS_1256, WINDOWS_1257, WINDOWS_1258,
};

/// The bytes 128 to 255 of the OEM code pages that `encoding_rs` lacks.
const OEM_PAGES: &[&str] = &[
    // 437
    "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜ¢£¥₧ƒáíóúñÑªº¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 720
    "\u{80}\u{81}éâ\u{84}à\u{86}çêëèïî\u{8d}\u{8e}\u{8f}\u{90}\u{651}\u{652}ô¤ـûùءآأؤ£إئابةتثجحخدذرزسشص«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀ضطظعغفµقكلمنهوىي≡\u{64b}\u{64c}\u{64d}\u{64e}\u{64f}\u{650}≈°∙·√ⁿ²■\u{a0}",
    // 737
    "ΑΒΓΔΕΖΗΘΙΚΛΜΝΞΟΠΡΣΤΥΦΧΨΩαβγδεζηθικλμνξοπρσςτυφχψ░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀ωάέήϊίόύϋώΆΈΉΊΌΎΏ±≥≤ΪΫ÷≈°∙·√ⁿ²■\u{a0}",
    // 775
    "ĆüéāäģåćłēŖŗīŹÄÅÉæÆōöĢ¢ŚśÖÜø£Ø×¤ĀĪóŻżź”¦©®¬½¼Ł«»░▒▓│┤ĄČĘĖ╣║╗╝ĮŠ┐\
     └┴┬├─┼ŲŪ╚╔╩╦╠═╬Žąčęėįšųūž┘┌█▄▌▐▀ÓßŌŃõÕµńĶķĻļņĒŅ’\u{ad}±“¾¶§÷„°∙·¹³²■\u{a0}",
    // 850
    "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜø£Ø×ƒáíóúñÑªº¿®¬½¼¡«»░▒▓│┤ÁÂÀ©╣║╗╝¢¥┐\
     └┴┬├─┼ãÃ╚╔╩╦╠═╬¤ðÐÊËÈıÍÎÏ┘┌█▄¦Ì▀ÓßÔÒõÕµþÞÚÛÙýÝ¯´\u{ad}±‗¾¶§÷¸°¨·¹³²■\u{a0}",
    // 852
    "ÇüéâäůćçłëŐőîŹÄĆÉĹĺôöĽľŚśÖÜŤťŁ×čáíóúĄąŽžĘę¬źČş«»░▒▓│┤ÁÂĚŞ╣║╗╝Żż┐\
     └┴┬├─┼Ăă╚╔╩╦╠═╬¤đĐĎËďŇÍÎě┘┌█▄ŢŮ▀ÓßÔŃńňŠšŔÚŕŰýÝţ´\u{ad}˝˛ˇ˘§÷¸°¨˙űŘř■\u{a0}",
    // 855
    "ђЂѓЃёЁєЄѕЅіІїЇјЈљЉњЊћЋќЌўЎџЏюЮъЪаАбБцЦдДеЕфФгГ«»░▒▓│┤хХиИ╣║╗╝йЙ┐\
     └┴┬├─┼кК╚╔╩╦╠═╬¤лЛмМнНоОп┘┌█▄Пя▀ЯрРсСтТуУжЖвВьЬ№\u{ad}ыЫзЗшШэЭщЩчЧ§■\u{a0}",
    // 857
    "ÇüéâäàåçêëèïîıÄÅÉæÆôöòûùİÖÜø£ØŞşáíóúñÑĞğ¿®¬½¼¡«»░▒▓│┤ÁÂÀ©╣║╗╝¢¥┐\
     └┴┬├─┼ãÃ╚╔╩╦╠═╬¤ºªÊËÈ\u{fffd}ÍÎÏ┘┌█▄¦Ì▀ÓßÔÒõÕµ\u{fffd}×ÚÛÙìÿ¯´\u{ad}±\u{fffd}¾¶§÷¸°¨·¹³²■\u{a0}",
    // 860
    "ÇüéâãàÁçêÊèÍÔìÃÂÉÀÈôõòÚùÌÕÜ¢£Ù₧ÓáíóúñÑªº¿Ò¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 861
    "ÇüéâäàåçêëèÐðÞÄÅÉæÆôöþûÝýÖÜø£Ø₧ƒáíóúÁÍÓÚ¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 862
    "אבגדהוזחטיךכלםמןנסעףפץצקרשת¢£¥₧ƒáíóúñÑªº¿⌐¬½¼¡«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 863
    "ÇüéâÂà¶çêëèïî‗À§ÉÈÊôËÏûù¤ÔÜ¢£ÙÛƒ¦´óú¨¸³¯Î⌐¬½¼¾«»░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 865
    "ÇüéâäàåçêëèïîìÄÅÉæÆôöòûùÿÖÜø£Ø₧ƒáíóúñÑªº¿⌐¬½¼¡«¤░▒▓│┤╡╢╖╕╣║╗╝╜╛┐\
     └┴┬├─┼╞╟╚╔╩╦╠═╬╧╨╤╥╙╘╒╓╫╪┘┌█▄▌▐▀αßΓπΣσµτΦΘΩδ∞φε∩≡±≥≤⌠⌡÷≈°∙·√ⁿ²■\u{a0}",
    // 869
    "\u{80}\u{81}\u{82}\u{83}\u{84}\u{85}Ά\u{87}·¬¦‘’Έ―ΉΊΪΌ\u{93}\u{94}ΎΫ©Ώ²³ά£έήίϊΐόύΑΒΓΔΕΖΗ½ΘΙ«»░▒▓│┤ΚΛΜΝ╣║╗╝ΞΟ┐\
     └┴┬├─┼ΠΡ╚╔╩╦╠═╬ΣΤΥΦΧΨΩαβγ┘┌█▄δε▀ζηθικλμνξοπρσςτ΄\u{ad}±υφχ§ψ΅°¨ωϋΰώ■\u{a0}",
];

static SINGLE_BYTE_PAGES: [&Encoding; 11] = [
    IBM866,
    WINDOWS_874,
    WINDOWS_1250,
    WINDOWS_1251,
    WINDOWS_1252,
    WINDOWS_1253,
    WINDOWS_1254,
    WINDOWS_1255,
    WINDOWS_1256,
    WINDOWS_1257,
    WINDOWS_1258,
];

/// 932, 936, 949 and 950.
static DOUBLE_BYTE_PAGES: [&Encoding; 4] = [SHIFT_JIS, GBK, EUC_KR, BIG5];

/// What Windows puts in place of bytes or characters that a code page lacks.
const SUBSTITUTES: [char; 3] = ['?', '・', '\u{fffd}'];

/// Whether a name or a comment is UTF-8 that was decoded in a code page.
pub fn is_garbled(text: &str) -> bool {
    if text.is_ascii() {
        return false;
    }

    let in_single_bytes = |text| single_byte_originals(text).any(|original| is_likely(&original, text, 3));
    // Somebody may have typed more words since.
    let mut suspect_words = text.split(' ').filter(|word| word.contains(is_box_drawing));

    text.contains(char::REPLACEMENT_CHARACTER)
        || has_lost_bytes(text)
        || in_single_bytes(text)
        || suspect_words.any(in_single_bytes)
        || DOUBLE_BYTE_PAGES.iter().any(|page| is_garbled_in_double_bytes(page, text))
}

/// Whether a text is what is left of `…` after a code page that lacks it, or after a second conversion.
pub fn is_garbled_ellipsis(text: &str) -> bool {
    let length = text.chars().count();
    let has_plain_ascii = text.contains(|c: char| c.is_ascii() && c != '?');
    let is_lost = match length {
        0 => false,
        // An OEM code page makes a letter of the one byte that `…` has in Windows-1252.
        1 => !has_plain_ascii && !text.contains(|c| is_east_asian(c) && c != '・'),
        2 | 3 => !has_plain_ascii && text.contains(SUBSTITUTES),
        _ => text.chars().all(|c| SUBSTITUTES.contains(&c)),
    };

    // A file that was then saved in an ANSI code page, and read as Windows-1252. That code page has `G` for the `Γ` of 437.
    let saved = encode(WINDOWS_1252, text).filter(|_| length == 3).unwrap_or_default();
    let was_saved_in = |page: &&'static Encoding| {
        single_byte_originals(&page.decode_without_bom_handling(&saved).0).any(|original| original == "…")
    };
    is_lost || text == "GÇª" || SINGLE_BYTE_PAGES.iter().any(was_saved_in)
}

/// Whether `?` stands before East Asian characters as no question puts it. 949 and 950 leave little else to restore.
fn has_lost_bytes(text: &str) -> bool {
    let after_marks = text.split('?').skip(1).filter(|rest| rest.starts_with(is_east_asian)).count();
    after_marks > 2 || after_marks > 0 && text.trim_start().starts_with('?')
}

fn encode(page: &'static Encoding, text: &str) -> Option<Vec<u8>> {
    let (bytes, _, has_unknown) = page.encode(text);
    (!has_unknown).then(|| bytes.into_owned())
}

fn encode_oem(page: &str, text: &str) -> Option<Vec<u8>> {
    let byte = |c: char| match c.is_ascii() {
        true => u8::try_from(c).ok(),
        false => page.chars().zip(128..=255).find(|(known, _)| *known == c).map(|(_, byte)| byte),
    };
    text.chars().map(byte).collect()
}

/// The texts that would look like `text` in a single-byte code page.
fn single_byte_originals(text: &str) -> impl Iterator<Item = String> {
    let oem = OEM_PAGES.iter().filter_map(move |page| encode_oem(page, text));
    let others = SINGLE_BYTE_PAGES.iter().filter_map(move |page| encode(page, text));
    oem.chain(others).filter_map(|bytes| String::from_utf8(bytes).ok())
}

fn is_garbled_in_double_bytes(page: &'static Encoding, text: &str) -> bool {
    let Some(bytes) = encode(page, text) else { return false };
    if let Ok(original) = str::from_utf8(&bytes) {
        // Many real characters of these code pages are also one letter of an alphabet in UTF-8, so no run of those proves
        // anything.
        return longest_run(original, is_east_asian) >= 2 || is_likely(original, text, usize::MAX);
    }

    // These code pages lose bytes, so often only a part can be restored.
    let min_run = if text.contains(SUBSTITUTES) { 2 } else { 3 };
    bytes.utf8_chunks().any(|chunk| longest_run(chunk.valid(), is_east_asian) >= min_run)
}

/// Whether `original` is more likely than `text`, its garbled form. `sure_run` letters of another script than Latin in a
/// row are no chance.
fn is_likely(original: &str, text: &str, sure_run: usize) -> bool {
    let run = longest_run(original, |c| is_alphabet_letter(c) || is_east_asian(c));
    let is_plausible = run >= 2 || original.contains(is_latin);

    original.contains(is_punctuation)
        || run >= sure_run
        || text.contains(is_box_drawing)
        || is_plausible && !is_spelled_like_words(text)
}

/// Whether the characters beyond ASCII are letters, in a case and a script that fit their neighbours.
fn is_spelled_like_words(text: &str) -> bool {
    let chars = Vec::from_iter(text.chars());
    let is_letter = |c: &char| c.is_ascii() || *c >= 'À' && c.is_alphabetic();
    let is_capital = |c: char| !c.is_ascii() && c.is_uppercase();
    let mixes_scripts =
        |one: char, other: char| one.is_ascii_lowercase() && !other.is_ascii() && !is_latin(other);

    let is_odd = |rest: &[char]| match *rest {
        [first, second, third, ..] if is_capital(first) && is_capital(second) && third.is_lowercase() => true,
        ['Ã', second, ..] if !second.is_ascii() => true,
        [first, second, ..] => {
            first.is_lowercase() && is_capital(second)
                || mixes_scripts(first, second)
                || mixes_scripts(second, first)
        }
        _ => false,
    };
    chars.iter().all(is_letter) && !(0..chars.len()).any(|start| is_odd(&chars[start..]))
}

fn longest_run(text: &str, is_part: impl Fn(char) -> bool) -> usize {
    text.split(|c| !is_part(c)).map(|run| run.chars().count()).max().unwrap_or(0)
}

/// The letters and signs of the European languages and of Vietnamese, beyond ASCII.
fn is_latin(c: char) -> bool {
    matches!(c, '\u{a0}'..='\u{17f}' | '\u{1a0}'..='\u{1b0}' | '\u{218}'..='\u{21b}' | '\u{1e00}'..='\u{1ef9}')
}

/// Greek, Cyrillic, Hebrew, Arabic, Devanagari and Thai.
fn is_alphabet_letter(c: char) -> bool {
    matches!(
        c,
        '\u{386}'..='\u{3ce}' | '\u{400}'..='\u{45f}' | '\u{5d0}'..='\u{5ea}' | '\u{621}'..='\u{652}'
            | '\u{900}'..='\u{97f}' | '\u{e01}'..='\u{e5b}'
    )
}

/// Kana, Han and Hangul.
fn is_east_asian(c: char) -> bool {
    matches!(c, '\u{3041}'..='\u{30ff}' | '\u{4e00}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}')
}

/// Dashes, quotes, `…`, `€`, `№` and arrows.
fn is_punctuation(c: char) -> bool {
    matches!(c, '\u{2010}'..='\u{203a}' | '€' | '№' | '™' | '\u{2190}'..='\u{2194}')
}

/// Where the OEM code pages have most of the bytes that begin a character of UTF-8.
fn is_box_drawing(c: char) -> bool {
    matches!(c, '\u{2500}'..='\u{259f}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_recognised_as_garbled_in_every_oem_code_page() {
        for page in OEM_PAGES {
            let high = Vec::from_iter(page.chars());
            assert_eq!(high.len(), 128);
            let decode = |byte: u8| if byte < 128 { char::from(byte) } else { high[usize::from(byte - 128)] };

            for text in ["…", "Büro", "Łódź", "Склад", "Γραφείο", "東京本社", "1 – 2"]
            {
                let garbled = String::from_iter(text.bytes().map(decode));
                assert!(is_garbled(&garbled) && !is_garbled(text), "{text}: {garbled}");
            }
        }
    }
}
