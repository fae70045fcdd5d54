//! Generates valid scripts whose result does not depend on when garbage is collected.
//!
//! A template is Lua text with placeholders, each a `$` and a letter.
//!
//! | placeholder | expands to |
//! |---|---|
//! | `$n`, `$s` | a whole number, a string |
//! | `$m` | a call that returns any number of values |
//! | `$N`, `$S` | a variable of that type, which may be an upvalue |
//! | `$k` | a literal from 1 to 40 |
//! | `$b` | a block |
//! | `$f` | the body of a vararg function |

/// The most bytes of a generated string.
pub(super) const STRING_BYTES: usize = 8_000;
/// Lua allows 200 locals, 250 registers and 60 upvalues in a function.
const MAX_LOCALS: usize = 160;
const VISIBLE_VARIABLES: usize = 8;

/// `note` folds values into the result, and `clip` bounds a string.
const PRELUDE: &str = "local sum, trace, keep = 0, {}, {}
local big = ('lorem 12,\"ipsum\" '):rep(500):sub(1, SIZE)
local function clip(s) return s:sub(1, SIZE) end
local function note(...)
  for i = 1, select('#', ...) do
    local v = select(i, ...)
    if type(v) == 'string' then v = #v + (v:byte(1) or 0) + (v:byte(-1) or 0) * 7
    elseif type(v) == 'table' then v = #v
    elseif type(v) ~= 'number' then v = #type(v) end
    sum = (sum * 31 + v) % 1000003
  end
  return ...
end
local function deep(n, ...) if n == 0 then return ... end return (deep(n - 1, ...)) end
";

const NUMBERS: &[&str] = &[
    "#$s",
    "($n + $n)",
    "($n * $n % 997)",
    "math.abs($n)",
    "math.max($n, $n, $n)",
    "select('#', $m)",
    "#{$n, $m}",
    "bit.bxor($n, $n)",
    "(($s):find('m', $k, true) or 0)",
    "tonumber(tostring($n))",
    "deep($k * 5, $n)",
    "(struct.unpack('>i4', struct.pack('>i4c0', $n, $s)))",
];

const STRINGS: &[&str] = &[
    "big:sub($k + sum % 999)",
    "($s):sub($k)",
    "clip($s .. $n .. $s)",
    "clip(($s):rep(2))",
    "($s):upper()",
    "($s):reverse()",
    "clip(table.concat({$s, $n, $s}, ','))",
    "clip(string.format('%5d %s', $n, $s))",
    "clip((($s):sub(-200):gsub('%a+', function(w, ...) return w .. #$s end, 3)))",
    "cjson.decode(cjson.encode({$n, {a = ($s):sub(-999)}}))[2].a",
    "(select(2, cmsgpack.unpack(cmsgpack.pack($n, $s))))",
    "redis.call('echo', $s)",
    "setmetatable({}, {__index = function(_, k, ...) return clip(k .. $s) end})[$s]",
    "(setmetatable({}, {__concat = function(_, s) return s:lower() end}) .. $s)",
];

const CALLS: &[&str] = &[
    "big:sub($k + sum % 999)",
    "($s):sub($k)",
    "($s):byte(1, $k * 4)",
    "($s):match('(.?)(.*)')",
    "unpack({$s, $n, $s})",
    "unpack({}, 1, $k * 9)",
    "select(2, $n, ...)",
    "note($s, $m)",
    "cmsgpack.unpack(cmsgpack.pack($s, {$n}, $n))",
    "(function(...) $f end)($n, $m)",
    "(function(a, ...) return arg.n, a, unpack(arg, 1, arg.n) end)($s, $m)",
    "setmetatable({}, {__call = function(_, ...) $f end})($m)",
    "pcall(function(...) $f end, $m)",
    "pcall(function(...) $b error($s, 0) end, $m)",
    "xpcall(function(...) $b error({$n}) end, function(e, ...) return clip(e[1] .. $s) end)",
    "coroutine.wrap(function(...) $f end)($m)",
    "coroutine.resume(coroutine.create(function(...) $b error($s, 0) end), $m)",
    "loadstring('local a = ... return a:sub(' .. $k .. '), select(2, ...)')($s, $m)",
];

const STATEMENTS: &[&str] = &[
    "$N = $n % 997",
    "$S = $s",
    "note($m)",
    "note($m)",
    "note(unpack({$m}, 1, 3))",
    "keep[#keep - $k % 4] = $s",
    "table.insert(keep, 1, table.remove(keep):sub(2))",
    "if $n % 2 == 0 then $b else $b end",
    "for i = 1, 3 do note(i) $b end",
    "for i = 1, $k do note(big:sub(i + sum % 999)) end",
    "for w in ($s):sub(1, 20):gmatch('%S+') do note(w, $s) end",
    "do local t = {$s, $s, $s} table.sort(t, function(a, b) return #a:lower() < #b end) \
     note(unpack(t)) end",
    "do local t = {} for i = 1, 6 do t[big:sub(i, $k * 12) .. i] = i end \
     for k, v in pairs(t) do note(k, v) end end",
    "do local co = coroutine.wrap(function(...) $b note(coroutine.yield($m)) $f end) \
     note(co($m)) $b note(co($m)) end",
    "do local get = coroutine.wrap(function(...) local u = $s \
     coroutine.yield(function() return u end) end)() $b note(get()) end",
];

/// The variables that an expression can name.
#[derive(Clone, Default)]
struct Scope {
    numbers: Vec<String>,
    strings: Vec<String>,
    /// The locals of the innermost function, or more.
    locals: usize,
}

pub(super) struct Generator {
    random: u64,
    names: usize,
}

impl Generator {
    pub(super) fn new(seed: u64) -> Self {
        Self { random: seed, names: 0 }
    }

    /// Returns a number below `bound`.
    pub(super) fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x9e37_79b9);
        (self.random >> 33) as usize % bound
    }

    /// Returns a script that keeps about `ballast` bytes alive, and returns a string.
    pub(super) fn script(&mut self, ballast: usize) -> String {
        let mut script = PRELUDE.replace("SIZE", &STRING_BYTES.to_string());
        let count = ballast / STRING_BYTES;
        script += &format!("for i = 1, {count} do keep[i] = big:sub(4) .. i end\n");
        script += "local n, s = 1, big\n";
        let scope = Scope { numbers: vec!["n".into()], strings: vec!["s".into()], locals: 10 };
        for _ in 0..4 {
            let parts = ["$b", "note(coroutine.wrap(function(...) $f end)())"];
            script += &self.choose(&parts, &scope, 5);
            script += "\ntrace[#trace + 1] = sum\n";
        }
        script + "note(n, s, unpack(keep)) return table.concat(trace, ' ') .. ' ' .. sum"
    }

    fn choose(&mut self, templates: &[&str], scope: &Scope, depth: usize) -> String {
        let mut pieces = templates[self.below(templates.len())].split('$');
        let mut text = pieces.next().unwrap().to_owned();
        for piece in pieces {
            text += &self.expand(piece.as_bytes()[0], scope, depth.saturating_sub(1));
            text += &piece[1..];
        }
        text
    }

    fn expand(&mut self, placeholder: u8, scope: &Scope, depth: usize) -> String {
        let is_leaf = depth == 0 || self.below(4) == 0;
        match placeholder {
            b'N' => scope.numbers[self.below(scope.numbers.len())].clone(),
            b'S' => scope.strings[self.below(scope.strings.len())].clone(),
            b'k' => (1 + self.below(40)).to_string(),
            b'n' if is_leaf => self.choose(&["$N", "$k"], scope, 0),
            b's' if is_leaf => self.choose(&["$S", "$S", "('$k')"], scope, 0),
            b'm' if depth == 0 => self.choose(&CALLS[..2], scope, 0),
            b'n' => self.choose(NUMBERS, scope, depth),
            b's' => self.choose(STRINGS, scope, depth),
            b'm' => self.choose(CALLS, scope, depth),
            b'b' => format!("do {} end", self.block(scope.clone(), depth)),
            b'f' => {
                let body = self.block(Scope { locals: 2, ..scope.clone() }, depth);
                body + &self.choose(&["return $m", "return $n, ...", "return $s, $m"], scope, depth)
            }
            other => panic!("unknown placeholder {}", char::from(other)),
        }
    }

    /// Returns statements, some of which declare many locals and read them back at the end.
    fn block(&mut self, mut scope: Scope, depth: usize) -> String {
        let (mut text, mut declared) = (String::new(), Vec::new());
        // For the locals of the enclosing template.
        scope.locals += 5;
        for _ in 0..1 + self.below(depth + 2) {
            let room = MAX_LOCALS.saturating_sub(scope.locals);
            if room == 0 || self.below(3) > 0 {
                text += &self.choose(STATEMENTS, &scope, depth);
                text += ";\n";
                continue;
            }
            let count = 1 + self.below(room);
            let names = Vec::from_iter((self.names..self.names + count).map(|n| format!("v{n}")));
            (self.names, scope.locals) = (self.names + count, scope.locals + count);
            let (last, is_number) = (&names[count - 1], self.below(2) == 0);
            let value = self.choose(&[if is_number { "$n % 997" } else { "$s" }], &scope, depth);
            text += &format!("local {} {last} = {value};\n", names.join(","));
            let variables = if is_number { &mut scope.numbers } else { &mut scope.strings };
            variables.push(last.clone());
            variables.drain(..variables.len().saturating_sub(VISIBLE_VARIABLES));
            declared.extend([names[count / 2].clone(), last.clone()]);
        }
        text + &format!("note({});\n", declared.join(", "))
    }
}
