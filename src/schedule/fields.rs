//! Rewrites the spellings of a cron field that croner refuses: long names, and ranges that wrap.

/// One of the five fields of a cron expression.
struct Field {
    first: u32,
    last: u32,
    /// The names of the values, if they have any, starting with that of `first`.
    names: &'static [&'static str],
}

const MONTHS: [&str; 12] = [
    "JANUARY",
    "FEBRUARY",
    "MARCH",
    "APRIL",
    "MAY",
    "JUNE",
    "JULY",
    "AUGUST",
    "SEPTEMBER",
    "OCTOBER",
    "NOVEMBER",
    "DECEMBER",
];
const WEEKDAYS: [&str; 7] =
    ["SUNDAY", "MONDAY", "TUESDAY", "WEDNESDAY", "THURSDAY", "FRIDAY", "SATURDAY"];
/// The length of the names that cron uses.
const SHORT_NAME: usize = 3;

const WEEKDAY: Field = Field { first: 0, last: 6, names: &WEEKDAYS };
const FIELDS: [Field; 5] = [
    Field { first: 0, last: 59, names: &[] },
    Field { first: 0, last: 23, names: &[] },
    Field { first: 1, last: 31, names: &[] },
    Field { first: 1, last: 12, names: &MONTHS },
    WEEKDAY,
];

/// Joins five fields into an expression with short names and ascending ranges. Anything that we
/// don't recognise is kept, for croner to accept or refuse.
pub(super) fn expression(texts: [&str; 5]) -> String {
    let fields = FIELDS.iter().zip(texts).map(|(field, text)| field.rewrite(text));
    fields.collect::<Vec<_>>().join(" ")
}

/// Whether `word` is the name of a weekday, such as `Mon` or `Monday`.
pub(super) fn is_weekday(word: &str) -> bool {
    WEEKDAY.value_of_name(word).is_some()
}

/// Replaces the numbers in a Quartz or AWS day-of-week field, where 1 is Sunday, with day names.
/// Returns `None` if a number is out of that range.
pub(super) fn named_weekdays(field: &str) -> Option<String> {
    let mut named = String::new();
    for (index, letter) in field.char_indices() {
        // In `6#3` (the third Friday) and in `2-6/2`, the last number is not a day.
        let is_day = !field[..index].ends_with(['#', '/']);
        match letter.to_digit(10) {
            Some(number) if is_day => named.push_str(WEEKDAY.name_of(number.checked_sub(1)?)?),
            _ => named.push(letter),
        }
    }
    Some(named)
}

impl Field {
    fn rewrite(&self, text: &str) -> String {
        // A `+` means that both day fields must match.
        let list = text.trim_start_matches('+');
        let plus = &text[..text.len() - list.len()];

        let rewrite_item = |item| self.unwrapped(item).unwrap_or_else(|| self.shortened(item));
        let items: Vec<_> = list.split(',').map(rewrite_item).collect();
        format!("{plus}{}", items.join(","))
    }

    /// Turns `Monday-Friday` into `Mon-Fri`.
    fn shortened(&self, item: &str) -> String {
        let is_separator = |letter: char| !letter.is_ascii_alphabetic();
        let mut short = String::new();
        for piece in item.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let is_name = self.value_of_name(word).is_some();
            short.push_str(if is_name { &word[..SHORT_NAME] } else { word });
            short.push_str(&piece[word.len()..]);
        }
        short
    }

    /// Turns the hours `22-2` into `22-23,0-2`. Returns `None` unless `item` is a range that wraps.
    ///
    /// A step keeps counting across the end of the field, as in croniter and node-cron, so the
    /// hours `23-3/2` are `23,1,3`.
    fn unwrapped(&self, item: &str) -> Option<String> {
        let (range, step) = item.split_once('/').unwrap_or((item, "1"));
        let step = step.parse().ok().filter(|step: &usize| *step > 0)?;
        let (start_text, end_text) = range.split_once('-')?;
        let start = self.value_of_name(start_text).or(start_text.parse().ok())?;
        let end = self.value_of_name(end_text).or(end_text.parse().ok())?;

        // Sunday is also 7. But `7-0` may be one day or all of them.
        let is_from_sunday = self.names == WEEKDAYS && start == 7 && end != 0;
        if start <= end || end < self.first || (start > self.last && !is_from_sunday) {
            return None;
        }

        let has_names = self.value_of_name(start_text).is_some();
        let text_of = |value: u32| match self.name_of(value) {
            Some(name) if has_names => name.to_owned(),
            _ => value.to_string(),
        };
        let ranges = [start..=self.last, self.first..=end];
        let mut items = Vec::new();
        if step > 1 {
            items.extend(ranges.into_iter().flatten().step_by(step).map(text_of));
        } else {
            for range in ranges.into_iter().filter(|range| !range.is_empty()) {
                let (from, to) = (text_of(*range.start()), text_of(*range.end()));
                items.push(if from == to { from } else { format!("{from}-{to}") });
            }
        }
        Some(items.join(","))
    }

    /// Accepts a name in any case, whole or cut to at least three letters, as in `Thurs`.
    fn value_of_name(&self, word: &str) -> Option<u32> {
        let word = word.to_ascii_uppercase();
        let is_meant = |name: &str| word.len() >= SHORT_NAME && name.starts_with(&word);
        let (value, _) = (self.first..).zip(self.names).find(|(_, name)| is_meant(name))?;
        Some(value)
    }

    fn name_of(&self, value: u32) -> Option<&'static str> {
        let index = usize::try_from(value.checked_sub(self.first)?).ok()?;
        Some(&self.names.get(index)?[..SHORT_NAME])
    }
}
