//! Splits a line of a scenario into words, takes them one after the other, and reports the first wrong one. `parse` is
//! built on this.

use annotate_snippets::{AnnotationKind, Level, Renderer, Snippet};

/// An error in a scenario file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScenarioError {
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// The number of wrong characters. It is 0 if something is missing at the end of the line.
    pub width: usize,
    /// What is expected there.
    pub expected: String,
    /// A known word that is similar to the wrong one.
    pub suggestion: Option<String>,
}

impl std::fmt::Display for ScenarioError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "line {}, column {}: expected {}", self.line, self.column, self.expected)?;
        match &self.suggestion {
            Some(suggestion) => write!(f, "; did you mean `{suggestion}`?"),
            None => Ok(()),
        }
    }
}

impl ScenarioError {
    /// The error with the line of the file, in the form in which compilers show it.
    pub fn render(&self, path: &str, source: &str) -> String {
        let line_start: usize = source.split_inclusive('\n').take(self.line - 1).map(str::len).sum();
        let line = source[line_start..].split('\n').next().unwrap_or_default();
        let byte = |column: usize| line_start + line.char_indices().nth(column).map_or(line.len(), |(at, _)| at);
        let span = byte(self.column - 1)..byte(self.column - 1 + self.width);
        let title = format!("expected {}", self.expected);
        let snippet = Snippet::source(source).path(path).annotation(AnnotationKind::Primary.span(span).label("here"));
        let mut group = Level::ERROR.primary_title(&title).element(snippet);
        let help = self.suggestion.as_ref().map(|suggestion| format!("did you mean `{suggestion}`?"));
        if let Some(help) = &help {
            group = group.element(Level::HELP.message(help.as_str()));
        }
        Renderer::plain().render(&[group])
    }
}

/// A word of a line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineWord {
    /// The text, without quotes.
    pub text: String,
    /// The column in characters, from 1.
    pub column: usize,
    width: usize,
    is_quoted: bool,
}

/// The words of a line, and how many of them were taken.
#[derive(Clone, Debug)]
pub struct LineWords {
    line: usize,
    words: Vec<LineWord>,
    next: usize,
    end_column: usize,
}

impl LineWords {
    /// Splits `text`, which begins in column `first_column` of line `line`. A `#` begins a comment.
    pub fn of(line: usize, first_column: usize, text: &str) -> Result<Self, ScenarioError> {
        let characters: Vec<char> = text.chars().collect();
        let (mut words, mut at) = (Vec::new(), 0);
        while at < characters.len() && characters[at] != '#' {
            let start = at;
            let mut word = LineWord { text: String::new(), column: first_column + start, width: 1, is_quoted: false };
            match characters[at] {
                character if character.is_whitespace() => {
                    at += 1;
                    continue;
                }
                ',' => {
                    at += 1;
                    word.text.push(',');
                }
                quote @ ('"' | '\'') => {
                    let Some(length) = characters[at + 1..].iter().position(|&character| character == quote) else {
                        let width = characters.len() - start;
                        let expected = format!("a `{quote}` at the end of this text");
                        return Err(ScenarioError { line, column: word.column, width, expected, suggestion: None });
                    };
                    word.text.extend(&characters[at + 1..at + 1 + length]);
                    word.is_quoted = true;
                    at += length + 2;
                }
                _ => {
                    let is_part = |character: &&char| !character.is_whitespace() && **character != ',';
                    let length = characters[at..].iter().take_while(is_part).count();
                    word.text.extend(&characters[at..at + length]);
                    at += length;
                }
            }
            word.width = at - start;
            words.push(word);
        }
        let end_column = first_column + text.trim_end().chars().count();
        Ok(Self { line, words, next: 0, end_column })
    }

    /// The next word. It is not taken.
    pub fn peek(&self) -> Option<&str> {
        self.words.get(self.next).map(|word| word.text.as_str())
    }

    /// True if the next word is in quotes.
    pub(crate) fn is_quoted(&self) -> bool {
        self.words.get(self.next).is_some_and(|word| word.is_quoted)
    }

    /// True if all words were taken.
    pub fn is_empty(&self) -> bool {
        self.next >= self.words.len()
    }

    /// Takes the words of `phrase` if they come next. Returns whether they did.
    pub fn take(&mut self, phrase: &str) -> bool {
        let wanted = phrase.split(' ');
        let count = wanted.clone().count();
        let there = self.words.iter().skip(self.next).take(count);
        let is_there = there.clone().count() == count
            && there.zip(wanted).all(|(word, wanted)| !word.is_quoted && word.text == wanted);
        if is_there {
            self.next += count;
        }
        is_there
    }

    /// Takes the words of `phrase`. It is an error if other words come next.
    pub fn need(&mut self, phrase: &str) -> Result<(), ScenarioError> {
        // Takes the words that are correct, so that the error is at the first wrong one.
        let rest = Vec::from_iter(phrase.split_whitespace().skip_while(|word| self.take(word)));
        rest.first().map_or(Ok(()), |first| Err(self.expected(format!("`{}`", rest.join(" ")), [*first])))
    }

    /// Reads the next words as each of `forms`, and keeps the result that gets furthest. Among equals a value wins over
    /// an error, and the first value over the others. If no form takes a word, the error says that `what` was expected.
    pub fn longest<F, T>(
        &mut self,
        what: &str,
        forms: impl IntoIterator<Item = F>,
        read: impl Fn(F, &mut Self) -> Result<T, ScenarioError>,
    ) -> Result<T, ScenarioError> {
        let (start, mut values, mut errors) = (self.next, Vec::new(), Vec::new());
        for form in forms {
            self.next = start;
            match read(form, self) {
                Ok(value) => values.push((self.next, value)),
                Err(error) => errors.push((self.words.partition_point(|word| word.column < error.column), error)),
            }
        }
        self.next = errors.iter().map(|(at, _)| *at).max().unwrap_or(start);
        if let Some((end, value)) = values.into_iter().rev().max_by_key(|(end, _)| *end)
            && end >= self.next
        {
            self.next = end;
            return Ok(value);
        }
        errors.retain(|(at, _)| *at == self.next);
        let mut wanted = Vec::from_iter(errors.iter().map(|(_, error)| error.expected.as_str()));
        wanted.dedup();
        let expected = match &wanted[..] {
            [only] if self.next > start => (*only).to_owned(),
            [others @ .., last] if self.next > start => format!("{} or {last}", others.join(", ")),
            _ => what.to_owned(),
        };
        Err(self.expected(expected, errors.iter().filter_map(|(_, error)| error.suggestion.as_deref())))
    }

    /// Takes the next word and parses it with `read`. If that fails, the error says that `what` was expected.
    pub fn value<T>(&mut self, what: &str, read: impl FnOnce(&str) -> Option<T>) -> Result<T, ScenarioError> {
        match self.peek().and_then(read) {
            Some(value) => {
                self.next += 1;
                Ok(value)
            }
            None => Err(self.expected(what, [])),
        }
    }

    /// Takes the next word, which must be one of `known`.
    pub(crate) fn one_of<'a>(
        &mut self,
        what: &str,
        known: impl IntoIterator<Item = &'a str> + Clone,
    ) -> Result<&'a str, ScenarioError> {
        let found = known.clone().into_iter().find(|known| self.peek() == Some(known));
        self.value(what, |_| found).map_err(|_| self.expected(what, known))
    }

    /// Takes a number.
    pub fn number(&mut self, what: &str) -> Result<u64, ScenarioError> {
        self.value(what, |word| word.parse().ok())
    }

    /// Takes any word or quoted text.
    pub fn text(&mut self, what: &str) -> Result<String, ScenarioError> {
        self.value(what, |word| (word != ",").then(|| word.to_owned()))
    }

    /// Checks that no word is left.
    pub fn finish(&self) -> Result<(), ScenarioError> {
        if self.is_empty() { Ok(()) } else { Err(self.expected("the end of the line", [])) }
    }

    /// The error for a wrong next word. It suggests the word of `known` that is most similar.
    pub fn expected<'a>(&self, expected: impl Into<String>, known: impl IntoIterator<Item = &'a str>) -> ScenarioError {
        let word = self.words.get(self.next);
        let text = word.map_or("", |word| word.text.as_str());
        let likeness = |known: &str| strsim::jaro_winkler(text, known);
        let close = known.into_iter().filter(|known| likeness(known) > 0.75);
        let suggestion = close.max_by(|one, other| likeness(one).total_cmp(&likeness(other))).map(str::to_owned);
        ScenarioError {
            line: self.line,
            column: word.map_or(self.end_column, |word| word.column),
            width: word.map_or(0, |word| word.width),
            expected: expected.into(),
            suggestion,
        }
    }
}
