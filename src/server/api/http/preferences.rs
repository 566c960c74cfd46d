//! Parses `Accept` headers and boolean query parameters.

use hyper::header::{ACCEPT, HeaderMap};

/// The highest weight (`q=1`), in thousandths. An `Accept` entry without `q` has this weight.
const WEIGHT_MAX: u16 = 1000;

/// How specifically a media range in `Accept` matches a media type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// The range is `*/*`.
    Any,
    /// The range has the form `text/*`.
    Family,
    Named,
}

/// Returns whether the request's `Accept` header prefers the media type `other` to the default type
/// `usual` (RFC 9110, 12.5.1). If both have the same weight, `other` is preferred only if the
/// header lists it by name. For example, `Accept: */*` selects `usual`.
pub(crate) fn prefers(headers: &HeaderMap, other: &str, usual: &str) -> bool {
    let Some((matched, weight)) = weight_of(headers, other) else { return false };
    let usual_weight = weight_of(headers, usual).map_or(0, |(_, weight)| weight);
    weight > usual_weight || (weight == usual_weight && weight > 0 && matched == Match::Named)
}

/// Returns the most specific match for `media_type` in `Accept`, and its weight.
fn weight_of(headers: &HeaderMap, media_type: &str) -> Option<(Match, u16)> {
    let (family, _) = media_type.split_once('/')?;
    let weigh = |range: &str| {
        let mut parts = split_outside_quotes(range, ';');
        let name = parts.next()?.to_ascii_lowercase();
        let matched = match name.split_once('/')? {
            _ if name == media_type => Match::Named,
            ("*", "*") => Match::Any,
            (first, "*") if first == family => Match::Family,
            _ => return None,
        };
        let given = parts.find_map(|part| part.strip_prefix("q=").or(part.strip_prefix("Q=")));
        let given = given.and_then(|text| text.parse::<f32>().ok());
        let weight = given.map(|q| (q.clamp(0.0, 1.0) * f32::from(WEIGHT_MAX)).round() as u16);
        Some((matched, weight.unwrap_or(WEIGHT_MAX)))
    };
    let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| split_outside_quotes(line, ',')).filter_map(weigh).max()
}

fn split_outside_quotes(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let splits = move |next: char| {
        is_quoted ^= next == '"' && !is_escaped;
        is_escaped = is_quoted && next == '\\' && !is_escaped;
        next == separator && !is_quoted
    };
    text.split(splits).map(str::trim)
}

/// Parses a boolean query parameter, accepting the common spellings of programming languages and
/// HTML forms. An empty value means true.
pub(crate) fn parse_bool(value: &[u8]) -> Option<bool> {
    match value.to_ascii_lowercase().as_slice() {
        b"" | b"1" | b"t" | b"true" | b"y" | b"yes" | b"on" => Some(true),
        b"0" | b"f" | b"false" | b"n" | b"no" | b"off" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_weights_decide_and_then_the_name() {
        for (lines, is_json) in [
            ("*/*", false),
            ("application/*", false),
            ("text/html", false),
            ("Application/JSON; charset=utf-8", true),
            ("application/json, text/plain, */*", true),
            ("text/plain\napplication/json", true),
            ("application/json;q=0", false),
            ("application/json ; Q=0.000, */*;q=0.1", false),
            ("application/json;q=0.5, */*", false),
            ("application/json;q=0.5, text/plain", true),
            ("application/json;q=.2, application/octet-stream;q=.1", true),
            ("application/octet-stream;q=0, */*", true),
            ("application/json;q=NaN", false),
            ("application/json-patch+json", false),
            (r#"text/plain;note="a\",application/json,""#, false),
        ] {
            let headers = lines.lines().map(|line| (ACCEPT, line.parse().unwrap())).collect();
            let found = prefers(&headers, "application/json", "application/octet-stream");
            assert_eq!(found, is_json, "{lines}");
        }
    }
}
