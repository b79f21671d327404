//! Finds a variable that nothing expanded, in a key or in a store's path.
//!
//! Kubernetes, systemd and configuration files start no shell, and a string may lack its `f` or its
//! `format!`. Callers that meant different names then get the same one, so `backup/$(date +%F)`
//! runs once and is skipped ever after. But names also contain ordinary data, such as `US$5` or
//! `Order{id=7}`, so each rule here matches only what data rarely does.

use super::MAX_BYTES;

/// Azure's own containers, whose names look like variables.
pub(crate) const AZURE_CONTAINERS: [&str; 4] = ["$web", "$root", "$logs", "$blobchangefeed"];

/// Where a text came from, which decides how much of it is suspect.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// A program built it, perhaps from data such as Lambda's `$LATEST`.
    InCode,
    /// It's part of a command line or a URL, where `$NAME` and `%name%` are variables too.
    InSettings,
}

/// Returns the variables, commands and placeholders in `text`, from left to right.
pub(crate) fn variables_in(text: &str, written: Written) -> impl Iterator<Item = &str> {
    text.match_indices(['$', '`', '%', '{']).filter_map(move |(start, sign)| {
        let (before, rest) = text.split_at(start);
        // No name is longer, and without a limit the search would take quadratic time.
        let rest = &rest[..rest.floor_char_boundary(MAX_BYTES)];
        match sign {
            "$" => bracketed(rest).or_else(|| bare(before, rest, written)),
            "`" => in_backticks(before, rest),
            "%" => in_percent_signs(rest, written),
            _ => in_braces(before, rest),
        }
    })
}

/// Matches `${X}`, `$(date)` and `$[1+n]`, but not the amount `$(5.00)` or the JSON path `$[0]`.
fn bracketed(text: &str) -> Option<&str> {
    let closing = match text.get(..2)? {
        "${" => return Some(enclosed(text, 2, "}")?.0),
        "$(" => ")",
        "$[" => "]",
        _ => return None,
    };
    let (whole, content) = enclosed(text, 2, closing)?;
    let is_number = content.chars().all(|it| it.is_ascii_digit() || ".,".contains(it));
    (!is_number).then_some(whole)
}

/// Matches `$NAME`, but not Java's `Outer$Inner`, Scala's `$$anon` or Office's `~$report.docx`.
fn bare<'a>(before: &str, text: &'a str, written: Written) -> Option<&'a str> {
    let is_joined = before.ends_with(|it: char| it.is_alphanumeric() || "$~".contains(it));
    let name = identifier(&text[1..])?;
    (written == Written::InSettings && !is_joined).then(|| &text[..=name.len()])
}

/// Matches a command in backticks, but not two backticks inside words, as in .NET's generic types.
fn in_backticks<'a>(before: &str, text: &'a str) -> Option<&'a str> {
    let (whole, _) = enclosed(text, 1, "`")?;
    let is_inside_words = before.ends_with(char::is_alphanumeric)
        && text[whole.len()..].starts_with(char::is_alphanumeric);
    (!is_inside_words).then_some(whole)
}

/// Matches Windows' `%NAME%` and `%date:~0,4%`. In percent-encoding and in date formats, a letter
/// or a digit follows the second `%`. In code, `%name%` is more likely a pattern for SQL's `LIKE`.
fn in_percent_signs(text: &str, written: Written) -> Option<&str> {
    let (whole, content) = enclosed(text, 1, "%")?;
    let name = identifier(content).filter(|name| name.len() > 1)?;
    let is_variable = (name == content || content[name.len()..].starts_with(":~"))
        && !text[whole.len()..].starts_with(|it: char| it.is_ascii_alphanumeric())
        && (written == Written::InSettings || !name.contains(char::is_lowercase));
    is_variable.then_some(whole)
}

/// Matches a template's `{{ expression }}`, Ruby's `#{expression}`, and a format string's field.
fn in_braces<'a>(before: &str, text: &'a str) -> Option<&'a str> {
    let is_doubled = text.starts_with("{{") && text.contains("}}");
    let (whole, content) =
        if is_doubled { enclosed(text, 2, "}}") } else { enclosed(text, 1, "}") }?;
    let content = content.trim_start_matches([' ', '$', '.']).trim_end();
    let rest = &content[identifier(content)?.len()..];

    // GUIDs and digests begin with a letter only by chance.
    let is_id = content.len() >= 8 && content.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
    (!is_id && (is_doubled || before.ends_with('#') || completes_field(rest))).then_some(whole)
}

/// Whether `text` can follow the name in a format string's field, as `.id`, `[0]`, `()`, `!r` and
/// `:04` can. The rest of `{id=7}`, `{id: 7}` or `{imdb-tt0113277}` can't.
fn completes_field(text: &str) -> bool {
    let (path, format) = text.split_once(':').unwrap_or((text, ""));
    let path = path.trim_start_matches(|it| is_in_name(it) || ".!".contains(it));
    let is_format =
        format.contains('%') || format.chars().all(|it| it.is_ascii_graphic() && it != ':');
    (path.is_empty() || path.starts_with(['[', '('])) && is_format
}

/// Returns `text` up to the first `closing` after its `opening` bytes, and the part between them.
fn enclosed<'a>(text: &'a str, opening: usize, closing: &str) -> Option<(&'a str, &'a str)> {
    let (content, after) = text[opening..].split_once(closing)?;
    Some((&text[..text.len() - after.len()], content))
}

/// Returns the identifier that `text` begins with.
fn identifier(text: &str) -> Option<&str> {
    let name = text.split(|it| !is_in_name(it)).next()?;
    name.starts_with(|first: char| !first.is_numeric()).then_some(name)
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first variable in code, and the first in settings.
    fn found(text: &str) -> [Option<&str>; 2] {
        [Written::InCode, Written::InSettings].map(|written| variables_in(text, written).next())
    }

    #[test]
    fn bracketed_forms_are_found_everywhere() {
        for variable in [
            "${DAY}",
            "${DAY:-today}",
            "${1}",
            "${#list}",
            "$(date +%F)",
            "$(POD_NAME)",
            "$[n+1]",
            "`date +%F`",
            "%DATE%",
            "%BUILD_2%",
            "%DATE:~0,4%",
            "{order}",
            "{order.id}",
            "{n:04}",
            "{n:,.2f}",
            "{day:%Y-%m-%d %H:%M}",
            "{_id!r}",
            "{order[0]}",
            "{order['id']}",
            "{date.today()}",
            "{größe}",
            "{face}",
            "{{ ds | nodash }}",
            "{{ .Values.stage }}",
            "{{inputs.parameters.run-id}}",
        ] {
            for text in [format!("pay/{variable}"), format!("{{42}}/db{variable}.sql")] {
                assert_eq!(found(&text), [Some(variable); 2], "{text}");
            }
        }
        for text in ["${{ github.sha }}", "$((n + 1))", "$${DAY}", "{$order}", "#{id + 1}"] {
            assert!(found(text).iter().all(Option::is_some), "{text}");
        }
    }

    #[test]
    fn bare_forms_are_found_only_in_settings() {
        for (text, variable) in [
            ("$LATEST", "$LATEST"),
            ("pay/$id/x", "$id"),
            ("db-$DAY.sql", "$DAY"),
            ("db_$_day2", "$_day2"),
            ("$env:STAGE", "$env"),
            ("db/%date%", "%date%"),
        ] {
            assert_eq!(found(text), [None, Some(variable)], "{text}");
        }
    }

    #[test]
    fn ordinary_data_has_no_variable() {
        for text in [
            "refund/US$5",
            "refund/$5",
            "refund/$(1,250.00)",
            "Outer$Inner",
            "Café$Inner",
            "Outer$1$Inner",
            "Job$$anonfun",
            "docs/~$report.docx",
            "host/c$/logs",
            "$",
            "$€",
            "$[0].id",
            "O`Brien",
            "List`1[Pair`2]",
            "caf%C3%A9%20%C3%89COLE%2F",
            "%DE%AD%BE%EF",
            "%Y%m%d-%FT%T-%Y%-m",
            "50%-100%",
            "{a3bb189e-8bf9-3888-9912-ace4e6543002}",
            "{A3BB189E8BF938889912ACE4E6543002}",
            "{a3bb189e}",
            "{42}",
            "{}",
            r#"{"order":{"id":42}}"#,
            "{{1,2},{3,4}}",
            "Heat {imdb-tt0113277}.mkv",
            "Order{id=7, sku=A}",
            "Order { id: 7 }",
            "{ID:7 Name:ana}",
            r#"up{job="api"}"#,
            "{ana@example.com}",
            "{a,b}",
            "{order",
            "order}",
        ] {
            assert_eq!(found(text), [None; 2], "{text}");
        }
    }
}
