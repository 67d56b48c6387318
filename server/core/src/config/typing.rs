//! The type of a variable's text.

use toml::Value;

use super::schema::Kind;

/// A text as the value of a key of this kind. A key for text takes `2027` or `true` as written.
pub(super) fn typed_as(kind: Kind, text: &str) -> Value {
    match (kind, list(text)) {
        (Kind::Text | Kind::Secret, _) => text.into(),
        (Kind::Texts | Kind::Secrets, Some(elements)) => elements.into(),
        _ => typed(text),
    }
}

/// A text with the type that it looks like, as Apache Iggy reads every variable.
pub(super) fn typed(text: &str) -> Value {
    if let Some(elements) = list(text) {
        return Value::Array(elements.iter().map(|element| typed(element)).collect());
    }
    if text.eq_ignore_ascii_case("true") {
        return Value::Boolean(true);
    }
    if text.eq_ignore_ascii_case("false") {
        return Value::Boolean(false);
    }
    if let Ok(number) = text.parse::<i64>() {
        return Value::Integer(number);
    }
    // A number above what TOML holds reads as a float, which no key takes.
    match text.parse::<f64>() {
        Ok(number) => Value::Float(number),
        Err(_) => Value::String(text.to_owned()),
    }
}

/// Splits a text in square brackets at the commas outside double quotes.
fn list(text: &str) -> Option<Vec<String>> {
    let inner = text.strip_prefix('[')?.strip_suffix(']')?;
    let mut elements = Vec::new();
    let mut current = String::new();
    let mut quoted = false;
    for c in inner.chars() {
        match c {
            '"' => {
                quoted = !quoted;
                current.push(c);
            }
            ',' if !quoted => elements.push(std::mem::take(&mut current)),
            _ => current.push(c),
        }
    }
    if !elements.is_empty() || !current.trim().is_empty() {
        elements.push(current);
    }
    let unquote = |text: &str| {
        let text = text.trim();
        let inner = text
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        inner.unwrap_or(text).to_owned()
    };
    Some(elements.iter().map(|text| unquote(text)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_typed_before_their_key_is_known() {
        let strings = ["0x10", "0123456789abcdef0123456789abcdef", "5s", "a,b", "-"];
        for text in strings {
            assert_eq!(typed(text), Value::String(text.to_owned()));
        }
        assert_eq!(typed("TRUE"), Value::Boolean(true));
        assert_eq!(typed("false"), Value::Boolean(false));
        for (text, number) in [
            ("8090", 8090),
            ("+5", 5),
            ("0123456789", 123_456_789),
            ("-7", -7),
        ] {
            assert_eq!(typed(text), Value::Integer(number), "{text}");
        }
        for text in [
            "12345678901234567890123456789012",
            "nan",
            "inf",
            "infinity",
            "1e5",
        ] {
            assert!(matches!(typed(text), Value::Float(_)), "{text}");
        }
        let list = Value::Array(vec!["a".into(), "b".into()]);
        assert_eq!(typed(r#"["a", "b"]"#), list);
        assert_eq!(typed("[a,b]"), list);
        assert_eq!(typed("[]"), Value::Array(Vec::new()));
        assert_eq!(
            typed(r#"["a,b", 1]"#),
            Value::Array(vec!["a,b".into(), 1.into()])
        );
    }
}
