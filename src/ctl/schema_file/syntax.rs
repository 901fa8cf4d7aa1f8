//! A lenient parser for schema files. Accepts JSON with comments, trailing commas or a Markdown fence, and printed
//! Python dictionaries. Errors give a line and column but quote no text, as function parameters may hold credentials.

use serde_json::{Map, Value};

/// No real schema nests this deeply, and unbounded nesting would overflow the stack.
const DEPTH_MAX: usize = 128;
const FENCE: &str = "```";

#[derive(Debug)]
pub struct SchemaDocument {
    pub value: Value,
    /// One message for each duplicate key in an object. The last value wins.
    pub duplicates: Vec<String>,
}

pub fn parse(text: &str) -> Result<SchemaDocument, String> {
    let text = strip_fence(text)?;
    let mut parser = Parser { text: &text, rest: &text, duplicates: Vec::new() };
    let value = parser.value(0)?;
    parser.skip_whitespace()?;
    if !parser.rest.is_empty() {
        return Err(parser.error("more text follows the schema"));
    }
    Ok(SchemaDocument { value, duplicates: parser.duplicates })
}

/// Blanks the lines outside a Markdown code block, which preserves the line numbers inside it.
fn strip_fence(text: &str) -> Result<String, String> {
    let is_fence = |(_, line): &(usize, &str)| line.trim_start().starts_with(FENCE);
    let fences: Vec<usize> = text.lines().enumerate().filter(is_fence).map(|(index, _)| index).collect();
    match fences[..] {
        [] => Ok(text.to_owned()),
        [only] => Err(format!("line {}: a Markdown fence without its partner; remove it", only + 1)),
        [first, last] => {
            let inside: Vec<&str> = text.lines().take(last).skip(first + 1).collect();
            Ok("\n".repeat(first + 1) + &inside.join("\n"))
        }
        [_, _, third, ..] => Err(format!("line {}: a second Markdown code block; keep only the schema", third + 1)),
    }
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    duplicates: Vec<String>,
}

impl<'a> Parser<'a> {
    fn error(&self, reason: &str) -> String {
        let before = &self.text[..self.text.len() - self.rest.len()];
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
        format!("line {line}, column {column}: {reason}")
    }

    fn expected(&self, what: &str) -> String {
        match self.rest.chars().next() {
            None => self.error(&format!("the file ends where {what} is expected")),
            Some('“' | '”' | '„' | '‘' | '’') => self.error("a typographic quote; use \""),
            Some(_) => self.error(&format!("expected {what}")),
        }
    }

    /// Skips comments and whitespace, including the zero-width characters in text pasted from a web page.
    fn skip_whitespace(&mut self) -> Result<(), String> {
        loop {
            self.rest = self.rest.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{200b}' || c == '\u{feff}');
            if self.rest.starts_with("//") || self.rest.starts_with('#') {
                self.rest = self.rest.trim_start_matches(|c: char| c != '\n' && c != '\r');
            } else if let Some(comment) = self.rest.strip_prefix("/*") {
                self.rest = comment.split_once("*/").ok_or_else(|| self.error("the comment does not end"))?.1;
            } else {
                return Ok(());
            }
        }
    }

    /// Consumes `token` if it comes next.
    fn accept(&mut self, token: char) -> Result<bool, String> {
        self.skip_whitespace()?;
        let Some(rest) = self.rest.strip_prefix(token) else { return Ok(false) };
        self.rest = rest;
        Ok(true)
    }

    /// Skips the comma after an item, unless `end` follows.
    fn skip_separator(&mut self, end: char) -> Result<(), String> {
        if self.accept(',')? || self.rest.starts_with(end) {
            return Ok(());
        }
        Err(self.expected(&format!("a comma or {end}")))
    }

    fn value(&mut self, depth: usize) -> Result<Value, String> {
        if depth > DEPTH_MAX {
            return Err(self.error("the values are nested too deeply"));
        }
        if self.accept('{')? {
            self.object(depth + 1)
        } else if self.accept('[')? {
            self.list(depth + 1)
        } else if self.accept('<')? {
            self.python_enum(depth + 1)
        } else if self.rest.starts_with(['"', '\'']) {
            self.string().map(Value::String)
        } else {
            self.bare_literal(depth + 1)
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value, String> {
        let mut entries = Map::new();
        while !self.accept('}')? {
            if !self.rest.starts_with(['"', '\'']) {
                return Err(self.expected("a key in quotes"));
            }
            let key = self.string()?;
            if entries.contains_key(&key) {
                let message = self.error(&format!("the key {key} is given twice"));
                self.duplicates.push(message);
            }
            if !self.accept(':')? {
                return Err(self.expected("a colon"));
            }
            entries.insert(key, self.value(depth)?);
            self.skip_separator('}')?;
        }
        Ok(Value::Object(entries))
    }

    fn list(&mut self, depth: usize) -> Result<Value, String> {
        let mut items = Vec::new();
        while !self.accept(']')? {
            items.push(self.value(depth)?);
            self.skip_separator(']')?;
        }
        Ok(Value::Array(items))
    }

    /// Reads the number of `<DataType.INT64: 5>`.
    fn python_enum(&mut self, depth: usize) -> Result<Value, String> {
        self.rest = &self.rest[self.peek_word().len()..];
        if !self.accept(':')? {
            return Err(self.expected("a type such as <DataType.INT64: 5>"));
        }
        let number = self.value(depth)?;
        if !self.accept('>')? {
            return Err(self.expected(">"));
        }
        Ok(number)
    }

    fn string(&mut self) -> Result<String, String> {
        let mut characters = self.rest.chars();
        let quote = characters.next();
        // Python's quotes and escapes are rewritten as JSON's.
        let mut json = String::from('"');
        loop {
            match characters.next() {
                None | Some('\n') => return Err(self.error("the text does not end on its line")),
                end if end == quote => break,
                Some('"') => json.push_str("\\\""),
                Some('\\') => match characters.next() {
                    Some('\'') => json.push('\''),
                    Some('x') => json.push_str("\\u00"),
                    escaped => json.extend(['\\', escaped.unwrap_or_default()]),
                },
                Some(other) => json.push(other),
            }
        }
        json.push('"');
        let invalid = |_| self.error("the text has a control character or an invalid escape");
        let text = serde_json::from_str::<String>(&json).map_err(invalid)?;
        self.rest = characters.as_str();
        Ok(text)
    }

    /// Returns the name or number that comes next.
    fn peek_word(&self) -> &'a str {
        let is_end = |c: char| !c.is_ascii_alphanumeric() && !"_.+-".contains(c);
        self.rest.split(is_end).next().unwrap_or_default()
    }

    fn bare_literal(&mut self, depth: usize) -> Result<Value, String> {
        let word = self.peek_word();
        let after = &self.rest[word.len()..];
        // pymilvus prints a default as `long_data: 5`.
        if let Some(rest) = after.strip_prefix(':').filter(|_| word.ends_with("_data")) {
            self.rest = rest;
            return Ok(Value::Object(Map::from_iter([(word.to_owned(), self.value(depth)?)])));
        }
        let value = match word {
            "True" => Value::Bool(true),
            "False" => Value::Bool(false),
            "None" => Value::Null,
            _ if word.starts_with("DataType.") || word.starts_with("FunctionType.") => Value::from(word),
            _ => serde_json::from_str(word).map_err(|_| self.expected("a JSON value"))?,
        };
        self.rest = after;
        Ok(value)
    }
}
