//! Derives costly invocations of a command from its syntax in `COMMAND DOCS`.

use test_support::resp::Reply;

/// Each syntax is filled this many times: with the whole and the half of a numeric range, and with
/// those of a range of names or IDs. The server rejects the fillings that do not suit the command.
const FILLINGS: usize = 4;

/// The values of the arguments.
pub(crate) struct Values<'a> {
    /// The first is used wherever a command takes one key.
    pub(crate) keys: [&'a str; 2],
    pub(crate) elements: usize,
}

impl Values<'_> {
    /// Returns the distinct argument lists: the required arguments with each option in turn.
    pub(crate) fn invocations(&self, docs: &Reply) -> Vec<String> {
        let arguments = docs.field("arguments").map_or(&[][..], Reply::list);
        let all = (0..FILLINGS).flat_map(|filling| self.sequence(arguments, filling));
        let mut all = Vec::from_iter(all);
        all.sort();
        all.dedup();
        all
    }

    /// The first result has the first form of each argument. The others differ in one argument.
    fn sequence(&self, arguments: &[Reply], filling: usize) -> Vec<String> {
        let forms = Vec::from_iter(arguments.iter().map(|argument| self.forms(argument, filling)));
        let with = |changed: usize, form: &String| {
            let chosen = forms.iter().enumerate();
            String::from_iter(
                chosen.map(|(at, all)| if at == changed { form } else { &all[0] }.as_str()),
            )
        };
        let variants =
            forms.iter().enumerate().flat_map(|(at, all)| all.iter().map(move |it| (at, it)));
        let mut all = Vec::from_iter(variants.map(|(at, form)| with(at, form)));
        all.extend(arguments.is_empty().then(String::new));
        all
    }

    /// The ways to write an argument, each with a leading space unless it is empty.
    fn forms(&self, argument: &Reply, filling: usize) -> Vec<String> {
        let text = |name| argument.field(name).map(Reply::text);
        let has = |flag| {
            argument.field("flags").is_some_and(|it| it.list().iter().any(|f| f.text() == flag))
        };
        let inner = argument.field("arguments").map_or(&[][..], Reply::list);
        let forms = match (text("type").unwrap(), text("name").unwrap()) {
            ("pure-token", _) => vec![String::new()],
            ("oneof", _) => inner.iter().flat_map(|choice| self.forms(choice, filling)).collect(),
            ("block", _) => self.sequence(inner, filling),
            (_, "key") if has("multiple") => vec![format!(" {} {}", self.keys[0], self.keys[1])],
            (_, "id") if has("multiple") => {
                vec![" 0-1 0-1".into(), " > >".into(), " 1-1 2-1".into()]
            }
            (_, name) => vec![format!(" {}", self.value(name, filling))],
        };
        let token = text("token").map_or(String::new(), |token| format!(" {token}"));
        let omitted = has("optional").then(String::new);
        omitted.into_iter().chain(forms.into_iter().map(|form| format!("{token}{form}"))).collect()
    }

    fn value(&self, name: &str, filling: usize) -> String {
        let half = self.elements / 2;
        let (number, negative, member) =
            (half.to_string(), format!("-{half}"), format!("[m{half:07}"));
        let all: [&str; FILLINGS] = match name {
            "key" | "source" => [self.keys[0]; FILLINGS],
            "otherkey" => [self.keys[1]; FILLINGS],
            // The second one is in another group.
            "destination" | "newkey" => ["{t}target", "{t}target", "target", "{t}target"],
            "start" => ["0", "0", "-", "-"],
            "stop" | "end" => ["-1", &number, "+", &number],
            "min" => ["-inf", "0", "-", "-"],
            "max" => ["+inf", &number, "+", &member],
            "count" | "num-matches" => [&number, &negative, "0", "100000"],
            "index" | "offset" | "threshold" | "limit" | "len" => [&number; FILLINGS],
            "element" | "pivot" | "comparison" => ["missing"; FILLINGS],
            "member" | "othermember" | "field" => ["m0000001"; FILLINGS],
            "pattern" => ["*", "*m*0*x", "*", "*"],
            "numkeys" | "numids" => ["2"; FILLINGS],
            "cursor" | "entries-read" | "database" | "local" | "replicas" => ["0"; FILLINGS],
            "id" => ["*", "*", "0", "1-1"],
            "last-id" | "max-deleted-id" | "entries-added" => ["99999999999999"; FILLINGS],
            "seconds" | "milliseconds" | "ttl" => ["100000000"; FILLINGS],
            "unix-time" => ["4102444800", "4102444800000", "4102444800", "4102444800"],
            "group" => ["group", "group", "group", "other"],
            "consumer" => ["other", "consumer", "consumer", "consumer"],
            "min-idle-time" => ["0", "0", "100000000", "100000000"],
            "longitude" => ["-180"; FILLINGS],
            "latitude" => ["-85"; FILLINGS],
            "radius" | "width" | "height" => ["99999"; FILLINGS],
            "encoding" => ["i64"; FILLINGS],
            "bit" | "length" => ["1"; FILLINGS],
            "type" => ["hash"; FILLINGS],
            "value" | "score" | "weight" | "float" | "increment" | "decrement" | "numfields"
            | "rank" | "timeout" | "frequency" | "serialized-value" | "seen-time"
            | "active-time" | "delivery-time" | "deliveries" => ["1"; FILLINGS],
            _ => panic!("add a costly value for arguments named {name}"),
        };
        all[filling].to_owned()
    }
}
