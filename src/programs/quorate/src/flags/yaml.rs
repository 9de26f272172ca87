//! Parses YAML as etcd does. etcd uses `sigs.k8s.io/yaml` on top of `go.yaml.in/yaml/v2`, which implements YAML 1.1.
//!
//! In YAML 1.1, `007` is the number 7 and `n` is false, even where a text is expected. So a [`Scalar`] keeps both the
//! text in the file and the value that etcd's library reads. Only numeric and boolean settings use the library's value.
//!
//! A file is in UTF-8 or, with a byte-order mark, in UTF-16. Only its first document counts. If a key is there twice,
//! the last value counts. A second document or a duplicate key is probably a mistake, so each yields a [`YamlWarning`].

use std::collections::{BTreeMap, HashMap};

use granit_parser::{Event, Options, Parser, ScalarStyle, Span, StrInput, Tag};
use quorate_types::number::{parse_int, parse_uint};

/// Highest number of values in a file, with aliases resolved. etcd has far fewer keys. The limit stops aliases that
/// refer to many other aliases.
const NODES_MAX: usize = 100_000;

/// A long text counts as one more value for this many bytes, because each alias copies it.
const NODE_BYTES: usize = 256;

/// A value of the file.
#[derive(Clone, Debug, PartialEq)]
pub enum YamlNode {
    /// A value that is neither a list nor a mapping.
    Scalar(Scalar),
    /// A list.
    List(Vec<YamlNode>),
    /// A mapping. Its keys are as written in the file.
    Mapping(BTreeMap<String, YamlNode>),
}

/// A value that is neither a list nor a mapping, both as written and as etcd reads it.
#[derive(Clone, Debug, PartialEq)]
pub struct Scalar {
    /// The text in the file, without quotes.
    pub text: String,
    /// The value that etcd's library reads.
    pub resolved: ScalarValue,
}

/// The typed value of a scalar, by the rules of YAML 1.1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ScalarValue {
    /// `null`, `~` or an empty value.
    Null,
    /// `true`, `yes`, `on`, `y` and their opposites.
    Bool(bool),
    /// A whole number, also as `0x1f`, `0b1`, `017` or `1_000`.
    Int(i128),
    /// Any other number, such as `1e3`, `.inf` and `.nan`.
    Float(f64),
    /// Any other text, and everything in quotes.
    Text,
}

/// A probable mistake in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum YamlWarning {
    /// A mapping has the same key twice. The last value counts.
    Twice {
        /// The key.
        key: String,
        /// The line of the second occurrence, counted from 1.
        line: usize,
    },
    /// The file has a second document that is not empty. It is ignored.
    FurtherDocument {
        /// The line on which it begins, counted from 1.
        line: usize,
    },
}

/// Parses the first document of a file. An empty file yields [`ScalarValue::Null`].
pub fn read(file: &[u8]) -> Result<(YamlNode, Vec<YamlWarning>), String> {
    let text = decode(file)?;
    let mut options = Options::default();
    options.set_emit_comments(false);
    let mut reader = YamlReader {
        parser: Parser::new_from_str_with_options(&text, options),
        anchors: HashMap::new(),
        nodes: 0,
        warnings: Vec::new(),
    };
    let mut root = None;
    loop {
        let (event, span) = match reader.next() {
            Ok(next) => next,
            // The file is invalid after its first document. etcd does not read that part.
            Err(_) if root.is_some() => break,
            Err(error) => return Err(error),
        };
        match event {
            Event::StreamEnd => break,
            Event::StreamStart | Event::DocumentEnd => {}
            Event::DocumentStart(..) if root.is_some() => {
                let further = reader.next().and_then(|first| reader.node(first));
                if matches!(further, Ok((YamlNode::Scalar(Scalar { resolved: ScalarValue::Null, .. }), _))) {
                    continue;
                }
                reader.warnings.push(YamlWarning::FurtherDocument { line: span.start.line() });
                break;
            }
            Event::DocumentStart(..) => {
                let first = reader.next()?;
                root = Some(reader.node(first)?.0);
            }
            other => return Err(format!("line {}: unexpected {other:?}", span.start.line())),
        }
    }
    let nothing = YamlNode::Scalar(Scalar { text: String::new(), resolved: ScalarValue::Null });
    Ok((root.unwrap_or(nothing), reader.warnings))
}

/// Decodes the text of a file, without its byte-order mark.
fn decode(file: &[u8]) -> Result<String, String> {
    let (text, encoding, is_damaged) = encoding_rs::UTF_8.decode(file);
    if is_damaged {
        let line = text.split(char::REPLACEMENT_CHARACTER).next().map_or(0, |before| before.matches('\n').count()) + 1;
        return Err(format!("line {line}: invalid {}: save the file as UTF-8", encoding.name()));
    }
    match text.char_indices().find(|(_, character)| !is_allowed(*character)) {
        None => Ok(text.into_owned()),
        Some((at, character)) => {
            let line = 1 + text[..at].matches('\n').count();
            let hint = if character == '\0' { "; if the file is UTF-16, save it as UTF-8" } else { "" };
            Err(format!("line {line}: the control character {character:?} is not allowed{hint}"))
        }
    }
}

/// Returns the first line, counted from 1, on which a no-break space follows a colon. Some keyboards produce it, and
/// YAML does not accept it as a space.
pub(crate) fn no_break_space(file: &[u8]) -> Option<usize> {
    let text = decode(file).ok()?;
    text.lines().position(|line| line.contains(":\u{a0}")).map(|index| index + 1)
}

/// True if YAML 1.1 allows the character.
fn is_allowed(character: char) -> bool {
    match character {
        '\t' | '\n' | '\r' | ' '..='~' | '\u{85}' => true,
        '\u{feff}' | '\u{fffe}' | '\u{ffff}' => false,
        other => other >= '\u{a0}',
    }
}

struct YamlReader<'a> {
    parser: Parser<'a, StrInput<'a>>,
    /// Values with an anchor, each with its number of nodes.
    anchors: HashMap<usize, (YamlNode, usize)>,
    nodes: usize,
    warnings: Vec<YamlWarning>,
}

impl<'a> YamlReader<'a> {
    fn next(&mut self) -> Result<(Event<'a>, Span), String> {
        match self.parser.next_event() {
            Some(Ok(next)) => Ok(next),
            Some(Err(error)) => Err(format!("line {}: {}", error.marker().line(), error.info())),
            None => Err("unexpected end of file".to_owned()),
        }
    }

    fn count(&mut self, nodes: usize) -> Result<usize, String> {
        self.nodes += nodes;
        if self.nodes > NODES_MAX { Err("document contains excessive aliasing".to_owned()) } else { Ok(nodes) }
    }

    /// Parses the value that begins with the given event. Returns it with its number of nodes. The parser itself limits
    /// the depth.
    fn node(&mut self, (event, span): (Event<'a>, Span)) -> Result<(YamlNode, usize), String> {
        let line = span.start.line();
        let mut size = self.count(1)?;
        let (node, anchor) = match event {
            Event::Scalar(text, style, anchor, tag) => {
                size += self.count(text.len() / NODE_BYTES)?;
                let scalar = scalar(text.into_owned(), style, tag.as_deref());
                (YamlNode::Scalar(scalar.map_err(|why| format!("line {line}: {why}"))?), anchor)
            }
            Event::SequenceStart(_, anchor, _) => {
                let mut list = Vec::new();
                loop {
                    let next = self.next()?;
                    if next.0 == Event::SequenceEnd {
                        break;
                    }
                    let (node, its_size) = self.node(next)?;
                    size += its_size;
                    list.push(node);
                }
                (YamlNode::List(list), anchor)
            }
            Event::MappingStart(_, anchor, _) => {
                let mut mapping = BTreeMap::new();
                loop {
                    let next = self.next()?;
                    if next.0 == Event::MappingEnd {
                        break;
                    }
                    let key_line = next.1.start.line();
                    let is_merge = matches!(&next.0, Event::Scalar(key, ScalarStyle::Plain, ..) if key == "<<");
                    let (key, key_size) = self.node(next)?;
                    let value = self.next()?;
                    let (value, value_size) = self.node(value)?;
                    size += key_size + value_size;
                    match key {
                        YamlNode::Scalar(_) if is_merge => {
                            merge(value, &mut mapping).map_err(|why| format!("line {key_line}: {why}"))?
                        }
                        YamlNode::Scalar(Scalar { text: key, .. }) => {
                            if mapping.insert(key.clone(), value).is_some_and(|first| first != mapping[&key]) {
                                self.warnings.push(YamlWarning::Twice { key, line: key_line });
                            }
                        }
                        YamlNode::List(_) | YamlNode::Mapping(_) => {
                            return Err(format!("line {key_line}: invalid map key"));
                        }
                    }
                }
                (YamlNode::Mapping(mapping), anchor)
            }
            Event::Alias(target) => {
                let (node, size) =
                    self.anchors.get(&target).cloned().ok_or(format!("line {line}: an alias within itself"))?;
                return Ok((node, self.count(size)?));
            }
            other => return Err(format!("line {line}: unexpected {other:?}")),
        };
        if anchor != 0 {
            // Anchors inside each other keep a copy each.
            self.count(size)?;
            self.anchors.insert(anchor, (node.clone(), size));
        }
        Ok((node, size))
    }
}

/// Adds the keys of `<<: …` to the mapping that contains it.
fn merge(from: YamlNode, into: &mut BTreeMap<String, YamlNode>) -> Result<(), String> {
    let several = match from {
        YamlNode::List(several) => several,
        one => vec![one],
    };
    // If several mappings have a key, the first one counts.
    for one in several.into_iter().rev() {
        let YamlNode::Mapping(keys) = one else {
            return Err("map merge requires map or sequence of maps as the value".to_owned());
        };
        into.extend(keys);
    }
    Ok(())
}

fn scalar(text: String, style: ScalarStyle, tag: Option<&Tag>) -> Result<Scalar, String> {
    let resolved = match tag.map(|tag| (tag, tag.core_suffix())) {
        None if style == ScalarStyle::Plain => resolve(&text),
        None => ScalarValue::Text,
        Some((_, Some(wanted @ ("int" | "float" | "bool" | "null")))) => match (wanted, resolve(&text)) {
            ("int", resolved @ ScalarValue::Int(_))
            | ("float", resolved @ (ScalarValue::Int(_) | ScalarValue::Float(_)))
            | ("bool", resolved @ ScalarValue::Bool(_))
            | ("null", resolved @ ScalarValue::Null) => resolved,
            _ => return Err(format!("cannot decode `{text}` as a !!{wanted}")),
        },
        Some((tag, None)) if tag.suffix() == "binary" => {
            return Err("binary values are not supported".to_owned());
        }
        Some(_) => ScalarValue::Text,
    };
    Ok(Scalar { text, resolved })
}

/// Resolves a text without quotes, like the library's function `resolve`.
fn resolve(text: &str) -> ScalarValue {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return ScalarValue::Null,
        "y" | "Y" | "yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON" => {
            return ScalarValue::Bool(true);
        }
        "n" | "N" | "no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF" => {
            return ScalarValue::Bool(false);
        }
        ".nan" | ".NaN" | ".NAN" => return ScalarValue::Float(f64::NAN),
        ".inf" | ".Inf" | ".INF" | "+.inf" | "+.Inf" | "+.INF" => return ScalarValue::Float(f64::INFINITY),
        "-.inf" | "-.Inf" | "-.INF" => return ScalarValue::Float(f64::NEG_INFINITY),
        _ => {}
    }
    let plain = match text.as_bytes()[0] {
        b'.' => text.to_owned(),
        b'0'..=b'9' | b'+' | b'-' => text.replace('_', ""),
        _ => return ScalarValue::Text,
    };
    if let Ok(number) = parse_int(&plain) {
        return ScalarValue::Int(number.into());
    }
    if let Ok(number) = parse_uint(&plain, 64) {
        return ScalarValue::Int(number.into());
    }
    // Rust accepts some texts that Go's pattern for YAML numbers does not, such as `+inf`.
    let is_number = plain.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'+' | b'-' | b'e' | b'E'));
    match plain.parse::<f64>() {
        Ok(number) if is_number && number.is_finite() => ScalarValue::Float(number),
        _ => ScalarValue::Text,
    }
}

impl Scalar {
    /// Returns the text that etcd uses where a text is expected, if it differs from the one in the file.
    pub(crate) fn misread_as(&self) -> Option<String> {
        let read = match self.resolved {
            ScalarValue::Null | ScalarValue::Text => return None,
            ScalarValue::Bool(on) => on.to_string(),
            ScalarValue::Int(number) => number.to_string(),
            ScalarValue::Float(number) => go_float(number),
        };
        (read != self.text).then_some(read)
    }
}

/// Formats a number like Go's `strconv.FormatFloat(number, 'g', -1, 32)`.
fn go_float(number: f64) -> String {
    if number.is_nan() {
        return "NaN".to_owned();
    }
    if number.is_infinite() {
        return if number > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    // etcd's library also rounds to 32 bits here, even if that loses precision.
    let short = number as f32;
    if short.is_infinite() {
        return go_float(short.into());
    }
    let text = format!("{short:e}");
    let (digits, exponent) = text.split_once('e').expect("there is an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is a number");
    if (-4..6).contains(&exponent) {
        return short.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &str) -> Scalar {
        let (YamlNode::Mapping(mut members), _) = read(format!("key: {text}\n").as_bytes()).unwrap() else {
            panic!("{text}")
        };
        let Some(YamlNode::Scalar(scalar)) = members.remove("key") else { panic!("{text}") };
        scalar
    }

    fn warnings(text: &str) -> Vec<YamlWarning> {
        read(text.as_bytes()).unwrap().1
    }

    fn text(text: &str) -> YamlNode {
        YamlNode::Scalar(Scalar { text: text.to_owned(), resolved: ScalarValue::Text })
    }

    fn mapping(members: &[(&str, YamlNode)]) -> YamlNode {
        YamlNode::Mapping(members.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect())
    }

    #[test]
    fn a_scalar_has_its_text_and_the_value_that_etcds_library_reads() {
        for (text, resolved, misread_as) in [
            ("m1", ScalarValue::Text, None),
            ("007", ScalarValue::Int(7), Some("7")),
            ("0o17", ScalarValue::Int(15), Some("15")),
            ("0x1F", ScalarValue::Int(31), Some("31")),
            ("-0b11", ScalarValue::Int(-3), Some("-3")),
            ("1_000", ScalarValue::Int(1000), Some("1000")),
            ("12", ScalarValue::Int(12), None),
            ("18446744073709551615", ScalarValue::Int(u64::MAX.into()), None),
            ("08", ScalarValue::Float(8.0), Some("8")),
            ("1.5", ScalarValue::Float(1.5), None),
            ("1.10", ScalarValue::Float(1.1), Some("1.1")),
            ("76e3", ScalarValue::Float(76e3), Some("76000")),
            ("1e6", ScalarValue::Float(1e6), Some("1e+06")),
            ("0.00001", ScalarValue::Float(1e-5), Some("1e-05")),
            (".5", ScalarValue::Float(0.5), Some("0.5")),
            (".inf", ScalarValue::Float(f64::INFINITY), Some("+Inf")),
            // Too large for a number, so it is a text.
            ("76e704", ScalarValue::Text, None),
            ("+inf", ScalarValue::Text, None),
            ("12:30", ScalarValue::Text, None),
            ("2026-12-21", ScalarValue::Text, None),
            ("n", ScalarValue::Bool(false), Some("false")),
            ("Yes", ScalarValue::Bool(true), Some("true")),
            ("true", ScalarValue::Bool(true), None),
            ("nO", ScalarValue::Text, None),
            ("~", ScalarValue::Null, None),
        ] {
            let scalar = value(text);
            assert_eq!((scalar.text.as_str(), scalar.resolved), (text, resolved));
            assert_eq!(scalar.misread_as().as_deref(), misread_as, "{text}");
        }
        assert_eq!(value("").resolved, ScalarValue::Null);
        for (given, text) in [("'007'", "007"), ("\"n\"", "n"), ("!!str 007", "007"), ("|-\n  n", "n")] {
            assert_eq!(value(given), Scalar { text: text.to_owned(), resolved: ScalarValue::Text });
        }
        assert_eq!(value("!!int '7'").resolved, ScalarValue::Int(7));
        assert_eq!(read(b"key: !!int x\n").unwrap_err(), "line 1: cannot decode `x` as a !!int");
    }

    #[test]
    fn a_file_may_be_in_utf_8_or_utf_16() {
        let expected = mapping(&[("name", text("m\u{e9}"))]);
        let plain = "name: m\u{e9}\r\n";
        let wide = |mark: u16, bytes: fn(u16) -> [u8; 2]| {
            let units = std::iter::once(mark).chain(plain.encode_utf16());
            units.flat_map(bytes).collect::<Vec<u8>>()
        };
        for file in [
            plain.as_bytes().to_vec(),
            [&[0xef, 0xbb, 0xbf], plain.as_bytes()].concat(),
            wide(0xfeff, u16::to_le_bytes),
            wide(0xfeff, u16::to_be_bytes),
        ] {
            assert_eq!(read(&file), Ok((expected.clone(), vec![])), "{file:?}");
        }
        for (file, why) in [
            (&b"a: b\nname: m\xe9\n"[..], "line 2: invalid UTF-8: save the file as UTF-8"),
            (
                &wide(0xfeff, u16::to_le_bytes)[2..],
                "line 1: the control character '\\0' is not allowed; if the file is UTF-16, save it as UTF-8",
            ),
            (&wide(0xfeff, u16::to_le_bytes)[..5], "line 1: invalid UTF-16LE: save the file as UTF-8"),
        ] {
            // The text is cut before its é, whose bytes in UTF-16 are not valid UTF-8.
            let file = if file[1] == 0 { &file[..12] } else { file };
            assert_eq!(read(file).unwrap_err(), why);
        }
    }

    #[test]
    fn the_last_of_two_keys_and_the_first_of_two_documents_count() {
        let file = "name: a\nx: {b: 1, b: 2}\nname: c\n---\nname: d\n";
        let (root, found) = read(file.as_bytes()).unwrap();
        let YamlNode::Mapping(members) = root else { panic!("a mapping") };
        assert_eq!(members["name"], text("c"));
        let twice = |key: &str, line| YamlWarning::Twice { key: key.to_owned(), line };
        assert_eq!(found, [twice("b", 2), twice("name", 3), YamlWarning::FurtherDocument { line: 4 }]);
        assert!(warnings("---\nname: a\n...\n").is_empty());
        assert!(warnings("name: a\n...\n}{ no YAML").is_empty());
        let nothing = YamlNode::Scalar(Scalar { text: String::new(), resolved: ScalarValue::Null });
        assert_eq!(read(b"").unwrap(), (nothing, vec![]));
    }

    #[test]
    fn aliases_and_merges_are_resolved_within_bounds() {
        let read = |text: &str| read(text.as_bytes());
        let (root, _) = read("a: &a {k: v, l: w}\nb: *a\n<<: *a\nc: {k: x, <<: [{k: z}, *a]}\n").unwrap();
        let both = mapping(&[("k", text("v")), ("l", text("w"))]);
        let expected = [("a", both.clone()), ("b", both), ("k", text("v")), ("l", text("w"))];
        let merged = mapping(&[("k", text("z")), ("l", text("w"))]);
        assert_eq!(root, mapping(&[&expected[..], &[("c", merged)]].concat()));
        let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
        for level in 1..20 {
            bomb += &format!("a{level}: &a{level} [{}]\n", [format!("*a{}", level - 1).as_str(); 10].join(", "));
        }
        assert_eq!(read(&bomb).unwrap_err(), "document contains excessive aliasing");
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(20_000), "*a,".repeat(5000));
        let anchors = format!("a: {}{}{}", "&a [".repeat(100), "1,".repeat(2000), "]".repeat(100));
        for copies in [long, anchors] {
            assert_eq!(read(&copies).err().as_deref(), Some("document contains excessive aliasing"));
        }
        assert!(read("a: &a [*a]").unwrap_err().starts_with("line 1: "));
    }

    #[test]
    fn comments_may_be_long_and_errors_have_a_line() {
        let (root, _) = read(format!("{}name: a\n", "# said\n".repeat(500)).as_bytes()).unwrap();
        assert_eq!(root, mapping(&[("name", text("a"))]));
        for (text, error) in [
            ("a: b\nname: [", "line 2: unclosed bracket '['"),
            ("a: b\n\tc: d\n", "line 1: while scanning a plain scalar, found a tab"),
            ("a: b\nc: d: e\n", "line 2: mapping values are not allowed in this context"),
        ] {
            assert_eq!(read(text.as_bytes()).unwrap_err(), error);
        }
    }
}
