//! The setting that selects how WAL writes become durable.

/// How the logs of a node become durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogSync {
    /// What a measurement at the first start has shown to suit the disk.
    #[default]
    Auto,
    /// Each write by itself.
    Dsync,
    /// One flush for several writes.
    Flush,
    /// Written and flushed by the shard's own thread, which waits for it: for file systems without
    /// direct I/O. The others fall back to this there.
    Blocking,
}

impl LogSync {
    /// The one of this name: `auto`, `dsync`, `flush` or `blocking`.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        let all = [Self::Auto, Self::Dsync, Self::Flush, Self::Blocking];
        all.into_iter().find(|sync| sync.name() == name)
    }

    /// Its name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Dsync => "dsync",
            Self::Flush => "flush",
            Self::Blocking => "blocking",
        }
    }

    /// As a metric: 0 for each write by itself, 1 for flushes, 2 for a thread that waits.
    pub(crate) const fn number(self) -> u64 {
        match self {
            Self::Auto | Self::Dsync => 0,
            Self::Flush => 1,
            Self::Blocking => 2,
        }
    }

    /// The name for such a metric.
    #[must_use]
    pub const fn name_of(number: u64) -> &'static str {
        match number {
            0 => Self::Dsync.name(),
            1 => Self::Flush.name(),
            _ => Self::Blocking.name(),
        }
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
