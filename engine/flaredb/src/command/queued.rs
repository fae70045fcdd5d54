//! Commands that no group can run as one step of a transaction: RESTORE, which is a transaction
//! itself, and those on the whole keyspace. This node evaluates them like scripts.

use bytes::Bytes;

use super::scripts::on_behalf_of;
use super::session::Queued;
use super::{Action, Call, Category, CommandResult, Spec, Transform};
use crate::kv::script::ScriptCall;
use crate::resp::Args;
use crate::spec::{ADMIN, KEYSPACE, Keys, READ};

impl Spec {
    /// Whether the command counts, lists or deletes the keys of a database or a slot.
    pub(crate) fn uses_keyspace(&self, args: &Args<'_>) -> bool {
        let row = self.sub(args).ok().flatten().unwrap_or(self);
        let lists = self.category == Category::Generic && self.keys == Keys::None && self.has(READ);
        lists || row.has(KEYSPACE) && !self.has(ADMIN)
    }
}

impl Queued {
    pub(crate) fn uses_keyspace(&self) -> bool {
        matches!(self, Self::Command(spec, args) if spec.uses_keyspace(&args.args()))
    }
}

impl Call<'_> {
    /// Like [`Call::invoke`], for a command that joins a transaction.
    pub(crate) fn invoke_queued(&mut self) -> CommandResult {
        match self.invoke()? {
            Action::Transform(_, Transform::Restored) => {
                self.write_encoded(self.evaluated(self.spec, self.args))
            }
            action => Ok(action),
        }
    }

    /// Encodes the call that evaluates a command. Its permissions have been checked.
    pub(super) fn evaluated(&self, spec: &Spec, args: Args<'_>) -> Bytes {
        let stored = |at| self.session.database().qualify(args.at(at));
        let stored = Vec::from_iter(spec.key_positions(&args).map(stored));
        let (keys, args) = (stored.iter().map(|key| &key[..]).collect(), args.from(0).collect());
        ScriptCall { keys, args, is_command: true, caller: None, ..on_behalf_of(self) }.encode()
    }
}
