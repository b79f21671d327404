//! Recognises the invisible characters that belong to an emoji, and so may appear in a name.
//!
//! The sequences are those of [UTS #51](https://www.unicode.org/reports/tr51/#Definitions). Skin
//! tones and the flags of countries need no rule, because all their characters are visible.

const TEXT_SELECTOR: char = '\u{FE0E}';
const EMOJI_SELECTOR: char = '\u{FE0F}';
const JOINER: char = '\u{200D}';
const KEYCAP: char = '\u{20E3}';
const BLACK_FLAG: char = '\u{1F3F4}';

/// The tag characters that turn a black flag into the flag of England, Scotland or Wales. With
/// other tags, most fonts show just the black flag.
const FLAG_TAGS: [&str; 3] = [
    "\u{E0067}\u{E0062}\u{E0065}\u{E006E}\u{E0067}\u{E007F}",
    "\u{E0067}\u{E0062}\u{E0073}\u{E0063}\u{E0074}\u{E007F}",
    "\u{E0067}\u{E0062}\u{E0077}\u{E006C}\u{E0073}\u{E007F}",
];

/// The non-ASCII characters below U+10000 that have the property `Emoji` in Unicode 17.
const OLDER_EMOJI: &str = "\
    ©®‼⁉™ℹ↔↕↖↗↘↙↩↪⌚⌛⌨⏏⏩⏪⏫⏬⏭⏮⏯⏰⏱⏲⏳⏸⏹⏺Ⓜ▪▫▶◀◻◼◽◾☀☁☂☃☄☎☑☔☕☘☝☠☢☣☦☪☮☯☸\
    ☹☺♀♂♈♉♊♋♌♍♎♏♐♑♒♓♟♠♣♥♦♨♻♾♿⚒⚓⚔⚕⚖⚗⚙⚛⚜⚠⚡⚧⚪⚫⚰⚱⚽⚾⛄⛅⛈⛎⛏⛑⛓⛔⛩⛪⛰⛱\
    ⛲⛳⛴⛵⛷⛸⛹⛺⛽✂✅✈✉✊✋✌✍✏✒✔✖✝✡✨✳✴❄❇❌❎❓❔❕❗❣❤➕➖➗➡➰➿⤴⤵⬅⬆⬇⬛⬜⭐⭕〰〽㊗㊙";

/// Whether the character at the byte offset `index` of `text` is a variation selector, a joiner or
/// a tag inside an emoji.
pub(super) fn is_inside_emoji(text: &str, index: usize) -> bool {
    let (before, rest) = text.split_at(index);
    let mut after = rest.chars();
    match after.next() {
        Some(EMOJI_SELECTOR) if before.ends_with(is_keycap_base) => after.next() == Some(KEYCAP),
        Some(EMOJI_SELECTOR | TEXT_SELECTOR) => before.ends_with(is_pictograph),
        Some(JOINER) => {
            let before = before.trim_suffix(EMOJI_SELECTOR);
            before.ends_with(is_pictograph) && after.next().is_some_and(is_pictograph)
        }
        _ => before.rsplit_once(BLACK_FLAG).is_some_and(|(_, earlier_tags)| {
            let all_tags = &text[index - earlier_tags.len()..];
            let covers_index = |tags: &str| earlier_tags.len() < tags.len();
            FLAG_TAGS.iter().any(|tags| all_tags.starts_with(tags) && covers_index(tags))
        }),
    }
}

fn is_keycap_base(character: char) -> bool {
    matches!(character, '0'..='9' | '#' | '*')
}

/// Takes the newer blocks whole, so that the rule doesn't change when Unicode adds an emoji. The
/// gap is the regional indicators, which form flags without a selector or a joiner.
fn is_pictograph(character: char) -> bool {
    matches!(character, '\u{1F000}'..='\u{1F1E5}' | '\u{1F200}'..='\u{1FAFF}')
        || OLDER_EMOJI.contains(character)
}
