//! Runs a SORT whose patterns read other keys. Like a script, it uses a [`Store`], so that it is
//! atomic wherever those keys are.

use std::borrow::Cow;

use super::Store;
use crate::database::Database;
use crate::kv::format::entry::{self, Step};
use crate::kv::format::query::FieldAsk;
use crate::kv::format::script_call::ScriptCall;
use crate::kv::format::{Answer, Query};
use crate::kv::partition::types::sort::{Sort, put_values};
use crate::kv::partition::types::{Error, Operation, Reply, Result};

/// The limit on the names and values of all lookups of a request.
const LOOKUP_BYTES_MAX: usize = 64 << 20;
/// A lookup counts as this many further bytes.
const LOOKUP_BYTES: usize = 128;
const TOO_MANY_LOOKUPS: Error =
    Error::new("ERR the patterns of SORT would read more than 64 MiB; nothing was changed");

impl Store<'_> {
    /// Appends the answer to a call whose arguments are the key and the options of a SORT.
    pub(super) fn sort(&mut self, call: &ScriptCall<'_>, answer: &mut Vec<u8>) {
        Reply::build(answer, call.is_resp3, |reply| {
            let (key, options) = call.args.split_first().ok_or(Error::SYNTAX)?;
            self.sort_key(key, &Sort::parse(options, !call.is_read_only)?, reply)
        });
    }

    fn sort_key(&mut self, key: &[u8], sort: &Sort<'_>, reply: &mut Reply<'_>) -> Result<()> {
        let options = sort.element_options();
        let words = Vec::from_iter([key].into_iter().chain(options.split(' ').map(str::as_bytes)));
        let query = Operation::with_bulk_limits(Operation::encode_named("sort_ro", &words));
        let listed = self.checked_answer(Step::Read(&query))?;
        let Some(Answer::Written(resp)) = Answer::decode(&listed) else {
            unreachable!("an operation replies in RESP, or fails");
        };
        let elements = super::replay::strings(resp).into_iter().map(Cow::Borrowed);
        let (database, _) = Database::split(key);
        let lookup = &mut |name: &[u8], field: Option<&[u8]>| {
            if self.count_lookup(LOOKUP_BYTES + name.len() + field.map_or(0, <[u8]>::len))?
                > LOOKUP_BYTES_MAX
            {
                return Err(TOO_MANY_LOOKUPS);
            }
            let (key, mut answer) = (&database.qualify(name), Vec::new());
            let in_hash = |field| Query::HashField { key, field, ask: FieldAsk::Value };
            self.execute(
                Step::Read(&field.map_or(Query::Get(key), in_hash).encode(0)),
                &mut answer,
            );
            let Some(Answer::Bulk(value)) = Answer::decode(&answer) else { return Ok(None) };
            self.count_lookup(value.len())?;
            Ok(Some(value.to_vec()))
        };
        let selected = match sort.has_weights() {
            true => sort.select(elements, lookup)?,
            false => elements.collect(),
        };
        let values = sort.project(selected, lookup)?;
        let Some(destination) = sort.destination() else { return put_values(&values, reply) };
        self.checked_answer(Step::Write(&entry::delete(0, [destination].into_iter())))?;
        if !values.is_empty() {
            let elements = values.iter().map(|value| value.as_deref().unwrap_or_default());
            let words = Vec::from_iter([destination].into_iter().chain(elements));
            self.checked_answer(Step::Write(&Operation::encode_named("rpush", &words)))?;
        }
        reply.integer(values.len() as i64);
        Ok(())
    }

    /// Runs a step, and fails with its error.
    fn checked_answer(&mut self, step: Step<'_>) -> Result<Vec<u8>> {
        let mut answer = Vec::new();
        self.execute(step, &mut answer);
        match Answer::decode(&answer) {
            Some(Answer::Error(text)) => Err(String::from_utf8_lossy(text).into_owned().into()),
            _ => Ok(answer),
        }
    }
}
