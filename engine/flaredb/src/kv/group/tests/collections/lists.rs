//! The replies of list commands, and lists of many pages against a vector.

use super::*;

/// Each line is a command, `=>` and the start of its reply.
fn expect(script: &str) {
    let mut kv = kv();
    one(&mut kv, set(b"string", b"v", Life::Forever, 1));
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (command, expected) = line.split_once(" => ").unwrap();
        let reply = call(&mut kv, command);
        let is_error = expected.starts_with(|c: char| c.is_ascii_uppercase());
        assert!(reply == expected || is_error && reply.starts_with(expected), "{line}: {reply}");
    }
}

#[test]
fn pushes_and_pops() {
    expect(
        "lpushx k a => :0
        lpop k => $-1
        lpop k 0 => *-1
        lpush k b a => :2
        rpush k c d => :4
        rpushx k e => :5
        lpop k 0 => *0
        lpop k -1 => ERR value is out of range, must be positive
        rpop k 1 2 => ERR wrong number of arguments for 'rpop' command
        rpop k 2 => *2 $1 e $1 d
        blpop none k string 0 => *2 $1 k $1 a
        brpop string k 0 => WRONGTYPE
        brpop k -1 => ERR timeout is negative
        lmpop 0 k left => ERR numkeys should be greater than 0
        lmpop 2 k left => ERR syntax error
        lmpop 1 k left count 0 => ERR count should be greater than 0
        lmpop 1 k left count 1 count 1 => ERR syntax error
        blmpop 0.5 2 none k right count 9 => *2 $1 k *2 $1 c $1 b
        blpop k 0 => *-1
        sadd k now-a-set => :1",
    );
}

#[test]
fn moves() {
    expect(
        "rpoplpush none string => $-1
        rpush k a b c => :3
        lmove k string left left => WRONGTYPE
        lmove k other up left => ERR syntax error
        rpoplpush k k => $1 c
        lmove k k left left => $1 c
        lmove k k right right => $1 b
        lmove k k left right => $1 c
        lrange k 0 -1 => *3 $1 a $1 b $1 c
        blmove k other left right 0 => $1 a
        brpoplpush k other 0 => $1 c
        lrange other 0 -1 => *2 $1 c $1 a
        lmove k other left left => $1 b
        blmove k other left right 0 => $-1",
    );
}

#[test]
fn indexes_and_values() {
    expect(
        "lindex k x => $-1
        lset k x v => ERR no such key
        linsert k before a b => :0
        lpos k a count 0 => *0
        rpush k a b a a c a => :6
        lindex k -6 => $1 a
        lindex k -9223372036854775808 => $-1
        lset k 6 v => ERR index out of range
        lrange k -9223372036854775808 0 => *1 $1 a
        lrange k 5 9223372036854775807 => *1 $1 a
        lrange k 0 -7 => *0
        lpos k a rank 2 => :2
        lpos k a rank -2 count 0 => *3 :3 :2 :0
        lpos k a count 0 maxlen 3 => *2 :0 :2
        lpos k c rank -1 maxlen 1 => $-1
        lpos k a rank 0 => ERR RANK can't be zero
        lpos k a count => ERR syntax error
        linsert k after x y => :-1
        linsert k after c d => :7
        lrem k -9223372036854775808 a => ERR value is out of range
        lrem k -2 a => :2
        lrange k 0 -1 => *5 $1 a $1 b $1 a $1 c $1 d
        ltrim k 1 -2 => +OK
        lrange k 0 -1 => *3 $1 b $1 a $1 c
        ltrim string 1 0 => WRONGTYPE
        ltrim k 1 0 => +OK
        lset k 0 v => ERR no such key",
    );
}

#[test]
fn a_list_that_moves_to_itself_keeps_its_expiry() {
    let mut kv = kv();
    call(&mut kv, "rpush k a");
    one(&mut kv, Write::Expire { key: b"k", life: Life::In(10), when: ExpireIf(0) }.encode(1));
    assert_eq!(call(&mut kv, "rpoplpush k k"), "$1 a");
    assert_eq!(kv.partitions[0].deadlines.len(), 1);
}

#[test]
fn a_pop_whose_reply_is_too_long_removes_nothing() {
    let mut kv = kv();
    let push = command(&[b"rpush", b"k", &vec![b'v'; 3 << 20]], false, 1, 1);
    apply(&mut kv, &vec![push; 11], &[1]);
    assert!(call(&mut kv, "lpop k 11").starts_with("ERR the reply would be longer"));
    assert_eq!(call(&mut kv, "llen k"), ":11");
}

#[test]
fn a_list_of_many_pages_matches_a_vector() {
    let (mut kv, mut random, mut model) = (kv(), Workload::new(1), Vec::<String>::new());
    for step in 0..600 {
        let value = random.below(5).to_string().repeat(if step % 50 == 0 { 3000 } else { 200 });
        let index = random.below(model.len() as u64 + 1) as usize;
        let line = match random.below(if model.len() < 40 { 2 } else { 7 }) {
            0 => {
                model.splice(0..0, vec![value.clone(); 3]);
                format!("lpush k {value} {value} {value}")
            }
            1 | 2 => {
                model.push(value.clone());
                format!("rpush k {value}")
            }
            3 if index < model.len() => {
                model[index] = value.clone();
                format!("lset k {index} {value}")
            }
            3 | 4 => {
                let pivot = model[index / 2].clone();
                model.insert(model.iter().position(|v| *v == pivot).unwrap() + 1, value.clone());
                format!("linsert k after {pivot} {value}")
            }
            5 => {
                for _ in 0..3 {
                    let position = model.iter().rposition(|v| *v == value);
                    position.map(|position| model.remove(position));
                }
                format!("lrem k -3 {value}")
            }
            _ => {
                model = model[1..model.len() - 1].to_vec();
                "ltrim k 1 -2".to_owned()
            }
        };
        call(&mut kv, &line);
        if step % 20 == 19 {
            let all: String = model.iter().map(|v| format!(" ${} {v}", v.len())).collect();
            assert!(call(&mut kv, "lrange k 0 -1") == format!("*{}{all}", model.len()), "{step}");
        }
    }
    assert!(pages(&kv) > 5);
    check_accounting(&mut kv);
}
