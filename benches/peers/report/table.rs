//! Formats Markdown tables and the numbers in them.

pub struct Table {
    head: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Table {
    pub fn new<T: Into<String>>(head: impl IntoIterator<Item = T>) -> Self {
        Self { head: head.into_iter().map(T::into).collect(), rows: Vec::new() }
    }

    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Renders the table, or returns `None` if it has no rows.
    pub fn markdown(&self) -> Option<String> {
        if self.rows.is_empty() {
            return None;
        }
        let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
        let mut rule: Vec<String> = self.head.iter().map(|_| "---:".to_owned()).collect();
        rule[0] = "---".to_owned();
        let rows: String = self.rows.iter().map(|row| line(row)).collect();
        Some(format!("{}{}{rows}", line(&self.head), line(&rule)))
    }
}

/// Formats `value` with about three significant digits, or as a dash if it's `None`.
pub fn number(value: Option<f64>) -> String {
    match value {
        None => "–".to_owned(),
        Some(value) if value >= 999.5 => thousands(value.round() as u64),
        Some(value) if value >= 100.0 => format!("{value:.0}"),
        Some(value) if value >= 10.0 => format!("{value:.1}"),
        Some(value) if value >= 0.1 || value == 0.0 => format!("{value:.2}"),
        Some(value) => format!("{value:.3}"),
    }
}

pub fn ratio(value: Option<f64>) -> String {
    value.map_or_else(|| "–".to_owned(), |value| format!("{value:.2}"))
}

fn thousands(value: u64) -> String {
    let digits = value.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_significant_digits() {
        let shown =
            [0.0123, 0.123, 1.234, 12.34, 123.4, 999.8, 1234.5, 1_234_567.0].map(Some).map(number);
        assert_eq!(shown, ["0.012", "0.12", "1.23", "12.3", "123", "1,000", "1,235", "1,234,567"]);
        assert_eq!(number(None), "–");
    }
}
