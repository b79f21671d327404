//! Reads another program's arguments as `getopt_long` would, to tell its options from its operands.

/// The options of a program that take a value. Any other option is a flag.
pub(super) struct Syntax {
    pub(super) short: &'static str,
    pub(super) long: &'static [&'static str],
}

/// A program's arguments, read from left to right.
pub(super) struct Arguments<'a> {
    syntax: &'a Syntax,
    rest: &'a [&'a str],
    /// Whether we've read `--`, after which every word is an operand.
    have_options_ended: bool,
    /// The name and value of each option read so far, except for flags.
    values: Vec<(&'a str, &'a str)>,
}

impl<'a> Arguments<'a> {
    pub(super) fn new(arguments: &'a [&'a str], syntax: &'a Syntax) -> Self {
        Self { syntax, rest: arguments, have_options_ended: false, values: Vec::new() }
    }

    /// Reads any options up to the next operand, and returns that operand.
    pub(super) fn next_operand(&mut self) -> Option<&'a str> {
        loop {
            let word = self.next_word()?;
            if self.have_options_ended || word == "-" || !word.starts_with('-') {
                return Some(word);
            }
            match word.strip_prefix("--") {
                Some("") => self.have_options_ended = true,
                Some(option) => self.read_long_option(option),
                None => self.read_short_options(word),
            }
        }
    }

    /// Returns the values read so far for the options `names`, which are given without dashes.
    pub(super) fn values_of(&self, names: &[&str]) -> Vec<&'a str> {
        let named = self.values.iter().filter(|(name, _)| names.contains(name));
        named.map(|&(_, value)| value).collect()
    }

    /// Returns the words that haven't been read.
    pub(super) fn rest(&self) -> &'a [&'a str] {
        self.rest
    }

    /// Reads `name=value` or `name value`. The name may be abbreviated.
    fn read_long_option(&mut self, option: &'a str) {
        let (start, attached) = match option.split_once('=') {
            Some((start, value)) => (start, Some(value)),
            None => (option, None),
        };
        if let Some(name) = self.syntax.long.iter().find(|name| name.starts_with(start)) {
            self.read_value(name, attached);
        }
    }

    /// Reads a word such as `-lc`. The first option that takes a value gets the rest of the word.
    fn read_short_options(&mut self, word: &'a str) {
        if let Some(position) = word.find(|letter| self.syntax.short.contains(letter)) {
            let (name, attached) = word[position..].split_at(1);
            self.read_value(name, (!attached.is_empty()).then_some(attached));
        }
    }

    fn read_value(&mut self, name: &'a str, attached: Option<&'a str>) {
        let value = match attached {
            Some(value) => value,
            None => self.next_word().unwrap_or_default(),
        };
        self.values.push((name, value));
    }

    fn next_word(&mut self) -> Option<&'a str> {
        let (word, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(word)
    }
}
