//! Replies as an application sees them.

use std::{fmt, io};

use super::Value;

/// A RESP2 reply. Its accessors panic on a reply of another type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// A simple string or a bulk string. Invalid UTF-8 is replaced.
    Text(String),
    /// An error, starting with its code.
    Error(String),
    /// An integer.
    Integer(i64),
    /// An array.
    List(Vec<Reply>),
    /// Any null.
    Nil,
}

/// Returns a [`Reply::Text`].
pub fn text(text: &str) -> Reply {
    Reply::Text(text.to_owned())
}

impl Reply {
    /// Returns the text of a string.
    pub fn text(&self) -> &str {
        let Self::Text(text) = self else { panic!("not a string: {self:?}") };
        text
    }

    /// Returns the elements of an array.
    pub fn list(&self) -> &[Reply] {
        let Self::List(items) = self else { panic!("not an array: {self:?}") };
        items
    }

    /// Returns the value of an integer.
    pub fn integer(&self) -> i64 {
        let Self::Integer(number) = self else { panic!("not an integer: {self:?}") };
        *number
    }

    /// Returns the elements of an array of strings.
    pub fn texts(&self) -> Vec<String> {
        self.list().iter().map(|item| item.text().to_owned()).collect()
    }

    /// Looks up a name in an array of alternating names and values.
    pub fn field(&self, name: &str) -> Option<&Reply> {
        self.list().chunks(2).find(|pair| pair[0].text() == name).map(|pair| &pair[1])
    }

    /// Returns the first word of an error, and `None` for any other reply.
    pub fn error_code(&self) -> Option<&str> {
        let Self::Error(text) = self else { return None };
        text.split(' ').next()
    }

    /// Returns whether the reply is an error, or has one at any depth.
    pub fn contains_error(&self) -> bool {
        match self {
            Self::List(items) => items.iter().any(Self::contains_error),
            other => other.error_code().is_some(),
        }
    }

    /// Like `to_string`, but without the brackets of arrays and the minus sign of errors.
    pub fn flattened(&self) -> String {
        match self {
            Self::Error(text) => text.clone(),
            Self::List(items) => Vec::from_iter(items.iter().map(Self::flattened)).join(" "),
            other => other.to_string(),
        }
    }
}

/// Shows a reply on one line, such as `[OK 1 nil -ERR text]`.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => f.write_str(text),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::List(items) => {
                write!(f, "[{}]", Vec::from_iter(items.iter().map(Self::to_string)).join(" "))
            }
            Self::Nil => f.write_str("nil"),
        }
    }
}

impl TryFrom<Value> for Reply {
    type Error = io::Error;

    fn try_from(value: Value) -> io::Result<Self> {
        let text = |bytes: Vec<u8>| match String::from_utf8(bytes) {
            Ok(text) => text,
            Err(error) => String::from_utf8_lossy(error.as_bytes()).into_owned(),
        };
        Ok(match value {
            Value::Scalar(b'+' | b'$', bytes) => Self::Text(text(bytes)),
            Value::Scalar(b'-', bytes) => Self::Error(text(bytes)),
            Value::Scalar(b':', bytes) => {
                Self::Integer(text(bytes).parse().map_err(io::Error::other)?)
            }
            Value::Scalar(b'_', _) => Self::Nil,
            Value::Aggregate(b'*', items) => {
                Self::List(items.into_iter().map(Self::try_from).collect::<io::Result<_>>()?)
            }
            other => return Err(io::Error::other(format!("not a RESP2 reply: {other:?}"))),
        })
    }
}
