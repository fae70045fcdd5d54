//! The string commands that are logged as their arguments.

use bytes::Bytes;

use super::{
    AcrossSlots, Args, Command, DbMut, Error, EventRule, ExactForm, Id, Operation, Reply, Result,
    lcs,
};
use crate::kv::format::entry::Life;
use crate::resp::number::parse_i64;
use crate::spec::{DENY_OOM, ImportRule, Keys, Meta, tip};

const BAD_EXPIRY: Error = Error::new("ERR invalid expire time in 'msetex' command");
/// Each option, its unit in milliseconds, and whether it is a Unix time.
const EXPIRY_OPTIONS: [(&str, i64, bool); 4] =
    [("ex", 1000, false), ("px", 1, false), ("exat", 1000, true), ("pxat", 1, true)];

pub(super) const COMMANDS: &[Command] = &[
    Meta::new("msetex", -4, Keys::CountedPairs, DENY_OOM)
        .docs(
            "numkeys {key value} ... [NX | XX] [EX seconds | PX milliseconds | EXAT unix-time | \
             PXAT unix-time | KEEPTTL]",
            "Sets keys atomically, with an optional condition and expiry.",
        )
        .key_use(&["OW update"])
        .tips(&[tip::BY_SLOT, tip::ALL_SUCCEEDED])
        .import(ImportRule::SetEach)
        .write(Id::new(0, 13), set_many)
        .across_slots(AcrossSlots::SetEach)
        .exact_form(ExactForm::WithTime)
        .events(EventRule::SetEach),
    Meta::new("lcs", -3, Keys::TWO, 0)
        .docs(
            "key otherkey [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
            "Returns the longest common subsequence of two strings.",
        )
        .read(Id::new(1, 13), lcs::run),
];

/// The arguments of MSETEX.
struct SetMany<'s, 'a> {
    pairs: &'s [&'a [u8]],
    /// Whether all keys must exist, or none.
    must_exist: Option<bool>,
    life: Life,
}

impl<'s, 'a> SetMany<'s, 'a> {
    fn parse(args: &'s Args<'a>) -> Result<Self> {
        let count = parse_i64(args.at(1)).and_then(|count| i32::try_from(count).ok());
        let count = count.filter(|it| *it > 0).ok_or(Error::new("ERR invalid numkeys value"))?;
        let pairs = args.from(2).get(..2 * count as usize);
        let pairs = pairs.ok_or(Error::new("ERR wrong number of key-value pairs"))?;
        let (mut must_exist, mut keeps_ttl, mut expiry, mut at) =
            (None, false, None, 2 + pairs.len());
        while at < args.len() {
            let option = EXPIRY_OPTIONS.into_iter().find(|(name, ..)| args.is(at, name));
            let is_repeatable = expiry.is_none_or(|(earlier, _)| Some(earlier) == option);
            match option {
                Some(option) if !keeps_ttl && is_repeatable && at + 1 < args.len() => {
                    at += 1;
                    expiry = Some((option, at));
                }
                _ if args.is(at, "nx") && must_exist != Some(true) => must_exist = Some(false),
                _ if args.is(at, "xx") && must_exist != Some(false) => must_exist = Some(true),
                _ if args.is(at, "keepttl") && expiry.is_none() => keeps_ttl = true,
                _ => return Err(Error::SYNTAX),
            }
            at += 1;
        }
        let life = match expiry {
            Some(((_, unit, is_absolute), at)) => {
                let ms =
                    args.integer(at)?.checked_mul(unit).filter(|ms| *ms > 0).ok_or(BAD_EXPIRY)?;
                if is_absolute { Life::At(ms) } else { Life::In(ms) }
            }
            None if keeps_ttl => Life::Keep,
            None => Life::Forever,
        };
        Ok(Self { pairs, must_exist, life })
    }
}

fn set_many(db: &mut DbMut<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<()> {
    let SetMany { pairs, must_exist, mut life } = SetMany::parse(args)?;
    let now = db.now_ms();
    match &mut life {
        Life::In(ms) => _ = ms.checked_add_unsigned(now).ok_or(BAD_EXPIRY)?,
        // A key that was alive when its script ran stays so for the script's later writes.
        Life::At(ms) if ms.unsigned_abs() >= args.write_time(now) => *ms = (*ms).max(now as i64),
        _ => {}
    }
    let mut keys = pairs.iter().step_by(2);
    let is_allowed =
        must_exist.is_none_or(|wanted| keys.all(|key| db.view().exists(key) == wanted));
    if is_allowed {
        pairs.as_chunks().0.iter().for_each(|[key, value]| db.set_string(key, value, life));
    }
    reply.integer(is_allowed.into());
    Ok(())
}

impl<'a> Operation<'a> {
    /// Whether an MSETEX gives its keys an expiry time.
    pub(in crate::kv) fn sets_expiry(&self) -> bool {
        SetMany::parse(&self.args()).is_ok_and(|it| it.life.is_timed())
    }

    /// Divides a valid MSETEX without a condition into one for each key.
    pub(in crate::kv) fn divided_by_key(&self) -> Option<Vec<(&'a [u8], Bytes)>> {
        let args = (self.command().across_slots == AcrossSlots::SetEach).then(|| self.args())?;
        let SetMany { pairs, must_exist: None, .. } = SetMany::parse(&args).ok()? else {
            return None;
        };
        // Options may be repeated any number of times.
        let options = Some(args.from(2 + pairs.len())).filter(|options| options.len() <= 2)?;
        let one =
            |pair: &[&[u8]]| self.with_words(0, &[&[args.at(0), b"1"], pair, options].concat());
        Some(pairs.as_chunks::<2>().0.iter().map(|pair| (pair[0], one(pair))).collect())
    }
}
