//! The setting that selects how WAL writes become durable.

/// The method that makes WAL writes durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogSync {
    /// Uses the method chosen by a disk benchmark on the first start.
    #[default]
    Auto,
    /// Makes each write durable individually.
    Dsync,
    /// Issues one flush for several writes.
    Flush,
    /// Writes and flushes synchronously on the shard's thread. The other methods fall back to this
    /// one on file systems without direct I/O.
    Blocking,
}

impl LogSync {
    /// Parses `auto`, `dsync`, `flush` or `blocking`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Auto, Self::Dsync, Self::Flush, Self::Blocking];
        all.into_iter().find(|sync| sync.name() == name)
    }

    /// Returns the name that [`LogSync::from_name`] accepts.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Dsync => "dsync",
            Self::Flush => "flush",
            Self::Blocking => "blocking",
        }
    }

    /// Returns the value of the `wal_sync` metric: 0 for dsync, 1 for flush, 2 for blocking.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Auto | Self::Dsync => 0,
            Self::Flush => 1,
            Self::Blocking => 2,
        }
    }

    /// Returns the method for a value of the `wal_sync` metric.
    pub(crate) const fn from_number(number: u64) -> Self {
        match number {
            0 => Self::Dsync,
            1 => Self::Flush,
            _ => Self::Blocking,
        }
    }

    /// Returns the name for a value of the `wal_sync` metric.
    #[must_use]
    pub const fn name_of(number: u64) -> &'static str {
        Self::from_number(number).name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_methods_belong_together() {
        for name in ["auto", "dsync", "flush", "blocking"] {
            assert_eq!(LogSync::from_name(name).map(LogSync::name), Some(name));
        }
        assert_eq!(LogSync::from_name("none"), None);
        for sync in [LogSync::Dsync, LogSync::Flush, LogSync::Blocking] {
            assert_eq!(LogSync::name_of(sync.number()), sync.name());
        }
    }
}
