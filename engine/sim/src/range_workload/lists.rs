//! A service in which each key holds a list.

use linearizability::list_append::Element;
use ranges::{Rows, Service};
use serde::{Deserialize, Serialize};

use super::noise::Noise;

/// The only element of a cold key.
pub(super) const LOADED: Element = 0;
const LIST: &str = "list";
const PADDING: &str = "padding";
const PADDING_BYTES: usize = 800;

pub(super) type List = Vec<Element>;

/// Each command replies with the resulting list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Command {
    Append(Element),
    /// Appends, and then rejects the request if the list had an odd length. The error is that list.
    AppendIfEven(Element),
    /// Fills a cold key.
    Load,
    Delete,
}

/// Without noise, it is deterministic.
pub(super) struct Lists(pub(super) Option<Noise>);

impl Service for Lists {
    type Command = Command;
    type Query = ();
    type Reply = List;
    type Error = List;

    fn apply(&self, key: &[u8], command: Command, rows: &mut Rows<'_>) -> Result<List, List> {
        let old = self.read(key, (), rows)?;
        match command {
            Command::Append(element) | Command::AppendIfEven(element) => {
                rows.store(LIST, &[&old[..], &[element]].concat());
                self.0.iter().for_each(|noise| noise.store(rows));
            }
            Command::Load => {
                rows.store(LIST, &vec![LOADED]);
                rows.put(PADDING, [0; PADDING_BYTES]);
            }
            Command::Delete => rows.clear(..),
        }
        let is_rejected = matches!(command, Command::AppendIfEven(_)) && old.len() % 2 == 1;
        if is_rejected { Err(old) } else { self.read(key, (), rows) }
    }

    fn read(&self, _: &[u8], (): (), rows: &Rows<'_>) -> Result<List, List> {
        Ok(rows.load(LIST).unwrap_or_default())
    }

    fn is_quick((): &()) -> bool {
        true
    }
}
