//! The syntax of scripts.
//!
//! Owns the parser for directives and their arguments. Must not depend on the meaning of the
//! commands.
//!
//! A script is a sequence of directives. Blank lines between them, and lines that begin with `#`,
//! are ignored.
//!
//! ```text
//! command key key=value key=(value, value) \
//!     key=
//! any input
//! ----
//! the expected output, up to a blank line
//! ```
//!
//! An output that contains blank lines must be between two pairs of `----` lines.

use std::iter::Peekable;
use std::ops::Range;
use std::str::Lines;

use thiserror::Error;

pub(super) const SEPARATOR: &str = "----";

/// A directive of a script.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Directive {
    /// The line in the file where the directive begins. The first line has the number 1.
    pub line: usize,
    /// The first word of the directive.
    pub command: String,
    /// The arguments after the command.
    pub arguments: Vec<Argument>,
    /// The lines between the command and the separator `----`, without surrounding white space.
    pub input: String,
    /// The expected output. Each line ends with a line break.
    pub expected: String,
    /// The lines of the file that contain the expected output, numbered from 0. The range begins
    /// directly after the first line `----`. If the output is between two pairs of `----` lines,
    /// the range also contains the other three of these lines.
    pub expected_lines: Range<usize>,
}

impl Directive {
    /// Returns the first argument with the given key.
    #[must_use]
    pub fn argument(&self, key: &str) -> Option<&Argument> {
        self.arguments.iter().find(|argument| argument.key == key)
    }

    /// Returns the argument at the given position. The first argument has the position 0. If there
    /// is no such argument, the error contains `name`.
    ///
    /// # Errors
    ///
    /// Returns an error if the directive has no argument at this position.
    pub fn argument_at(
        &self,
        position: usize,
        name: &'static str,
    ) -> Result<&Argument, BadDirective> {
        let argument = self.arguments.get(position);
        argument.ok_or(BadDirective::MissingArgument(name))
    }
}

/// An argument of a directive. It has no value (`key`), one value (`key=value`, which may be empty)
/// or a list of values (`key=(value, value)`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Argument {
    /// The text before the `=`.
    pub key: String,
    /// The values after the `=`.
    pub values: Vec<String>,
}

impl Argument {
    /// Returns the value of an argument that has exactly one value.
    ///
    /// # Errors
    ///
    /// Returns an error if the argument has no value, or more than one.
    pub fn value(&self) -> Result<&str, BadDirective> {
        match self.values.as_slice() {
            [value] => Ok(value),
            _ => Err(BadDirective::NotOneValue(self.key.clone())),
        }
    }

    /// Returns the only value of this argument as a boolean. `true`, `True`, `TRUE`, `t`, `T` and
    /// `1` mean true. `false`, `False`, `FALSE`, `f`, `F` and `0` mean false.
    ///
    /// # Errors
    ///
    /// Returns an error if there is not exactly one value, or if the value is not a boolean.
    pub fn boolean(&self) -> Result<bool, BadDirective> {
        self.boolean_in(self.value()?)
    }

    /// Converts `text` to a boolean. `text` must be the key or a value of this argument.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is not a boolean. The error contains the key of this argument.
    pub fn boolean_in(&self, text: &str) -> Result<bool, BadDirective> {
        match text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(true),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(false),
            other => Err(self.bad_value(other, "true or false")),
        }
    }

    /// Returns the only value of this argument as a number.
    ///
    /// # Errors
    ///
    /// Returns an error if there is not exactly one value, or if the value is not a number.
    pub fn number(&self) -> Result<u64, BadDirective> {
        self.number_in(self.value()?)
    }

    /// Converts `text` to a number. `text` must be the key or a value of this argument.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is not a number. The error contains the key of this argument.
    pub fn number_in(&self, text: &str) -> Result<u64, BadDirective> {
        number(text).map_err(|_| self.bad_value(text, "a number"))
    }

    /// Returns an error which reports that `value` is invalid for this argument. `wanted` describes
    /// a valid value.
    #[must_use]
    pub fn bad_value(&self, value: &str, wanted: &'static str) -> BadDirective {
        BadDirective::BadValue {
            key: self.key.clone(),
            value: value.to_owned(),
            wanted,
        }
    }
}

/// The reason why a directive is invalid.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum BadDirective {
    /// The command does not exist.
    #[error("unknown command {0}")]
    UnknownCommand(String),
    /// The command has no argument with this name.
    #[error("unknown argument {0}")]
    UnknownArgument(String),
    /// A required argument is missing.
    #[error("the argument {0} is missing")]
    MissingArgument(&'static str),
    /// The argument must have exactly one value.
    #[error("the argument {0} must have exactly one value")]
    NotOneValue(String),
    /// A value is invalid.
    #[error("the argument {key} has the value {value:?}, which is not {wanted}")]
    BadValue {
        /// The key of the argument.
        key: String,
        /// The invalid value.
        value: String,
        /// A description of valid values.
        wanted: &'static str,
    },
}

/// The reason why a text is not a number.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum NumberError {
    /// The text is empty, or contains a character that is not a digit.
    #[error("invalid syntax")]
    Syntax,
    /// The number is too large.
    #[error("value out of range")]
    Range,
}

/// Converts a text to a number. Only decimal digits are allowed, without a sign.
///
/// # Errors
///
/// Returns an error if the text is not a valid number.
pub fn number(text: &str) -> Result<u64, NumberError> {
    if text.is_empty() || !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NumberError::Syntax);
    }
    text.parse().map_err(|_| NumberError::Range)
}

/// The reason why a text is not a valid script.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum ParseError {
    /// The first line of a directive has a syntax error.
    #[error("line {line}: the directive has a syntax error at column {column}: {text}")]
    Malformed {
        /// The line where the directive begins, from 1.
        line: usize,
        /// The position of the syntax error in `text`, in bytes, from 1.
        column: usize,
        /// The text of the directive. Continuation lines are joined.
        text: String,
    },
    /// No line `----` follows the directive, so the expected output is missing.
    #[error("line {line}: no line ---- follows the directive")]
    NoSeparator {
        /// The line where the directive begins, from 1.
        line: usize,
    },
    /// The expected output begins with a second line `----`, so it must end with two such lines.
    /// They are missing.
    #[error("line {line}: the expected output must end with two lines ----")]
    Unclosed {
        /// The line where the directive begins, from 1.
        line: usize,
    },
}

/// Parses a script. Returns its directives in order.
///
/// # Errors
///
/// Returns an error if the text is not a valid script.
pub fn parse(text: &str) -> Result<Vec<Directive>, ParseError> {
    let mut reader = Reader {
        lines: text.lines().peekable(),
        line: 0,
    };
    let mut directives = Vec::new();
    while let Some(first) = reader.next() {
        let line = reader.line;
        if first.trim_start().starts_with('#') {
            continue;
        }
        let whole = reader.joined(first.trim());
        if whole.trim().is_empty() {
            continue;
        }
        let (command, arguments) =
            DirectiveLine::new(&whole)
                .read()
                .map_err(|column| ParseError::Malformed {
                    line,
                    column,
                    text: whole.clone(),
                })?;
        let input = reader.input().ok_or(ParseError::NoSeparator { line })?;
        let begin = reader.line;
        let (expected, end) = reader.expected().ok_or(ParseError::Unclosed { line })?;
        directives.push(Directive {
            line,
            command,
            arguments,
            input,
            expected,
            expected_lines: begin..end,
        });
    }
    Ok(directives)
}

/// The lines of a file, in order.
struct Reader<'a> {
    lines: Peekable<Lines<'a>>,
    /// The number of the last line that was read.
    line: usize,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Option<&'a str> {
        let line = self.lines.next()?;
        self.line += 1;
        Some(line)
    }

    /// Joins the first line of a directive with its continuation lines. If a line ends with a
    /// backslash, the next line continues it.
    fn joined(&mut self, first: &str) -> String {
        let mut whole = first.to_owned();
        while whole.ends_with('\\') {
            let Some(more) = self.next() else { break };
            whole.pop();
            whole.push(' ');
            whole.push_str(more.trim());
        }
        whole
    }

    /// Reads the input of a directive, up to the separator. Returns `None` if there is no
    /// separator.
    fn input(&mut self) -> Option<String> {
        let mut input = String::new();
        loop {
            match self.next()? {
                SEPARATOR => return Some(input.trim().to_owned()),
                line => push_line(&mut input, line),
            }
        }
    }

    /// Reads the expected output. Returns its lines, and the number of its last line in the file.
    /// Returns `None` if the closing separators are missing.
    fn expected(&mut self) -> Option<(String, usize)> {
        let mut expected = String::new();
        if self.lines.peek() == Some(&SEPARATOR) {
            self.next();
            loop {
                let line = self.next()?;
                if line == SEPARATOR && self.lines.peek() == Some(&SEPARATOR) {
                    self.next();
                    return Some((expected, self.line));
                }
                push_line(&mut expected, line);
            }
        }
        let mut end = self.line;
        while let Some(line) = self.next().filter(|line| !line.trim().is_empty()) {
            push_line(&mut expected, line);
            end = self.line;
        }
        Some((expected, end))
    }
}

fn push_line(text: &mut String, line: &str) {
    text.push_str(line);
    text.push('\n');
}

/// The first line of a directive, and the part of it that is not parsed yet.
struct DirectiveLine<'a> {
    whole: &'a str,
    rest: &'a str,
}

impl<'a> DirectiveLine<'a> {
    fn new(line: &'a str) -> Self {
        let whole = line.trim();
        Self { whole, rest: whole }
    }

    /// Returns the command and the arguments, or the column of the first syntax error.
    fn read(mut self) -> Result<(String, Vec<Argument>), usize> {
        let command = self.until(&[' ']).to_owned();
        let mut arguments = Vec::new();
        self.skip_space();
        while !self.rest.is_empty() {
            let argument = self.argument();
            arguments.push(argument.ok_or(self.whole.len() - self.rest.len() + 1)?);
            self.skip_space();
        }
        Ok((command, arguments))
    }

    fn argument(&mut self) -> Option<Argument> {
        let key = self.until(&[' ', '=']);
        if key.is_empty() {
            return None;
        }
        let values = if !self.skip('=') {
            Vec::new()
        } else if self.skip('(') {
            self.list()?
        } else {
            vec![self.until(&[' ']).to_owned()]
        };
        Some(Argument {
            key: key.to_owned(),
            values,
        })
    }

    /// Reads a list of values, up to its closing parenthesis. A value can also contain parentheses.
    fn list(&mut self) -> Option<Vec<String>> {
        let mut values = Vec::new();
        loop {
            let end = end_of_value(self.rest)?;
            let (value, rest) = self.rest.split_at(end);
            values.push(value.to_owned());
            self.rest = rest;
            let is_last = self.skip(')');
            if is_last {
                return Some(values);
            }
            self.skip(',');
            self.skip_space();
        }
    }

    /// Reads up to the first of the given characters, or to the end of the line.
    fn until(&mut self, stops: &[char]) -> &'a str {
        let end = self.rest.find(stops).unwrap_or(self.rest.len());
        let (read, rest) = self.rest.split_at(end);
        self.rest = rest;
        read
    }

    /// Reads the next character if it is `expected`. Returns whether it was read.
    fn skip(&mut self, expected: char) -> bool {
        let rest = self.rest.strip_prefix(expected);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start();
    }
}

/// Returns the position where the first value in a list ends. It ends at a comma, or at the closing
/// parenthesis of the list. Parentheses within the value do not end it.
fn end_of_value(text: &str) -> Option<usize> {
    let mut depth = 0_usize;
    text.char_indices().find_map(|(at, character)| {
        match character {
            ',' | ')' if depth == 0 => return Some(at),
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        None
    })
}
