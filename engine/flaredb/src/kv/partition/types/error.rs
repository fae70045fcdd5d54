//! The error reply of a collection command.

use std::borrow::Cow;

use crate::kv::partition::WRONG_TYPE;
use crate::kv::partition::read::TOO_LONG;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// An error text that starts with its code. Sessions cache it, so it is replicated state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error(Cow<'static, str>);

impl Error {
    pub(crate) const SYNTAX: Self = Self::new("ERR syntax error");
    pub(crate) const NOT_AN_INTEGER: Self =
        Self::new("ERR value is not an integer or out of range");
    pub(crate) const WRONG_TYPE: Self = Self::new(WRONG_TYPE);
    pub(crate) const NO_SUCH_KEY: Self = Self::new("ERR no such key");
    pub(crate) const NOT_A_FLOAT: Self = Self::new("ERR value is not a valid float");
    pub(crate) const TOO_LONG: Self = Self::new(TOO_LONG);

    pub(crate) const fn new(text: &'static str) -> Self {
        Self(Cow::Borrowed(text))
    }

    pub(crate) fn text(&self) -> &str {
        &self.0
    }
}

impl From<String> for Error {
    fn from(text: String) -> Self {
        Self(Cow::Owned(text))
    }
}
