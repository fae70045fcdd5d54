#!/usr/bin/env bash
# Runs Redis's own tests against FlareDB: `run.sh [UNIT...]`, by default the units of what FlareDB
# has. The tests left out, each with its reason, are in excluded.txt.
# Needs Debian 12, tclsh, redis-cli and FLAREDB=path or target/release/flaredb.
# The tests use the cluster port of one node with one group. STANDALONE=1 selects the standalone
# port, three nodes and six groups; the tests then run in database 9.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../../../.." && pwd)
flaredb=${FLAREDB:-$top/target/release/flaredb}
work=${WORK:-$top/target/redis-suite}
port=${PORT:-26379}
units=("$@")
if [ ${#units[@]} -eq 0 ]; then
    units=(unit/type/string unit/type/incr unit/type/hash unit/keyspace unit/expire unit/scan
        unit/multi unit/dump unit/type/list unit/type/list-2 unit/type/list-3 unit/type/set
        unit/type/zset unit/type/stream unit/type/stream-cgroups unit/scripting unit/pubsub
        unit/pubsubshard unit/acl unit/acl-v2 unit/auth unit/bitops unit/bitfield
        unit/hyperloglog unit/geo unit/sort unit/introspection)
fi

version=7.0.15
archive=$work/redis_$version.orig.tar.gz
source=$work/redis-$version
checksum=4b1dc4ee6d622a09fff9c6777191209750fb5e5a725ef78ea012d6eef4c22982
mkdir -p "$work"
is_there() { echo "$checksum  $archive" | sha256sum --status -c 2> /dev/null; }
if ! is_there; then
    # From where this machine has its packages; what apt knows itself stays as it is.
    apt=$work/apt
    mkdir -p "$apt/lists/partial" "$apt/parts"
    cp /etc/apt/sources.list.d/debian.sources "$apt/parts/"
    sed -i 's/^Types: deb$/Types: deb-src/' "$apt/parts/debian.sources"
    options=(-qq -o "Dir::State::lists=$apt/lists" -o "Dir::Cache=$apt"
        -o Dir::Etc::sourcelist=/dev/null -o "Dir::Etc::sourceparts=$apt/parts"
        -o "APT::Sandbox::User=$(id -un)")
    apt-get "${options[@]}" update
    (cd "$work" && apt-get "${options[@]}" source --download-only redis)
    is_there || { echo "Debian has another version of redis than $version" >&2; exit 1; }
fi
rm -rf "$source"
tar -xzf "$archive" -C "$work" "redis-$version/runtest" "redis-$version/tests"

cd "$source"
# Between units the suite forgets all functions; there are none to forget.
sed -i '/^    r function flush$/d' tests/support/server.tcl
# FlareDB has no settings for Redis's encodings. A server's overrides are such settings, or are for
# tests that need DEBUG.
encodings='(hash|list|set|zset)-(max-|compress-)|stream-node-max-|sanitize-dump-payload'
sed -i -E "/^\s*(r config set|config_set) ($encodings)/d" tests/unit/*.tcl tests/unit/type/*.tcl
sed -i 's/foreach {param val} $overrides {/foreach {param val} {} {/' tests/support/server.tcl
# Like Redis 8, FlareDB prints a score in its shortest exact form, so compare scores as numbers.
sed -i -E 's/assert_equal (\[lindex \$aux \$i\]) (\[r zm?score .*\])$/assert {\1 == \2}/' \
    tests/unit/type/zset.tcl
# A blocked client is served just after the write that wakes it, not within that write. Two tests
# read at once; they first wait for the chain of moves.
chains='/test "(Linked LMOVEs|Circular BRPOPLPUSH)"/,/close/'
sed -i -E "$chains"' s/r rpush .*/&; $rd1 read; $rd2 read/' tests/unit/type/list.tcl
# A stream has no radix tree; twenty of its nodes would hold 2,000 entries.
sed -i 's/\[dict get \[r xinfo stream somestream\] radix-tree-keys\] > 20/$x > 2000/' \
    tests/unit/type/stream.tcl
# As in Redis 8, a blocked consumer whose stream is gone gets the error of a new XREADGROUP.
# INFO commandstats does not count failed calls.
sed -i -E 's/assert_error "\*no longer exists\*"/assert_error "*key*"/
    /failed_calls=1\} \[cmdrstat/d' tests/unit/type/stream-cgroups.tcl
# The scripting unit runs twice, the first time with functions.
sed -i 's/^foreach is_eval {0 1}/foreach is_eval {1}/' tests/unit/scripting.tcl
# The first part of this unit needs no server of its own.
sed -i '1s/ external:skip//' tests/unit/pubsubshard.tcl
# The same for the ACL units. Their other parts test ACL files and users in redis.conf.
for name in acl acl-v2; do sed -i '1s/ external:skip//; /^}/q' "tests/unit/$name.tcl"; done
# A rule must name a command that exists, so others replace DEBUG, MEMORY STATS and MEMORY DOCTOR.
# Single assertions about FUNCTION, FCALL_RO and MIGRATE are removed.
sed -i -E '/all DEBUG subcommands/,/^    \}/! s/debug/echo/g; /"function\|list"|fcall_ro/d
    s/memory\|doctor/pubsub|numpat/; s/MEMORY DOCTOR/PUBSUB NUMPAT/; s/([+-])memory/\1pubsub/
    s/memory\|stats/pubsub|channels/; s/MEMORY STATS/PUBSUB CHANNELS/' tests/unit/acl.tcl
sed -i -E '/DRYRUN command-test MIGRATE/d' tests/unit/acl-v2.tcl
# There is no requirepass, so each part of this unit sets the default user's password instead.
# Nodes replicate by Raft, so there is no masterauth.
sed -i -E 's/ external:skip//; s/r config set requirepass "/r acl setuser default resetpass ">/
    /^    start_server .*masterauth/,/^    \}/d
    /overrides \{requirepass/a r acl setuser default >foobar; r reset
    /^\}/i r acl setuser default nopass' tests/unit/auth.tcl
# The longest value may have 3 MiB.
sed -i 's/"abcd" 1000000/"abcd" 700000/' tests/unit/type/string.tcl
sed -E '/^#/d; /^$/d' "$here/excluded.txt" > excluded

groups=1
nodes=(1)
tested_port=$port
mode=(--cluster-mode)
if [ -n "${STANDALONE:-}" ]; then
    groups=6
    nodes=(1 2 3)
    tested_port=$((port + 2))
    mode=()
fi
# Each node has a client, a peer and a standalone port.
for node in "${nodes[@]}"; do
    {
        printf 'node = %d\ncluster = "suite"\ndata = "%s"\n' "$node" "$work/data/$node"
        printf 'cores = 1\npin = false\ngroups = %d\nreplicas = %d\n' "$groups" ${#nodes[@]}
        printf 'value_bytes_max = 3145728\nstandalone = "127.0.0.1:%d"\n' $((port + 3 * node - 1))
        for peer in "${nodes[@]}"; do
            printf '\n[[nodes]]\nid = %d\n' "$peer"
            printf 'client = "127.0.0.1:%d"\n' $((port + 3 * peer - 3))
            printf 'peer = "127.0.0.1:%d"\n' $((port + 3 * peer - 2))
        done
    } > "$work/node-$node.toml"
done

# Runs one unit against new nodes, so that a failure in one does not spread to the next.
run_unit() (
    rm -rf "$work/data"
    pids=()
    for node in "${nodes[@]}"; do
        "$flaredb" start --config "$work/node-$node.toml" > "$work/node-$node-${1##*/}.log" 2>&1 &
        pids+=($!)
    done
    trap 'kill "${pids[@]}" 2> /dev/null; wait "${pids[@]}" 2> /dev/null' EXIT
    for _ in $(seq 600); do
        if [[ $(redis-cli -p "$port" cluster info 2>&1) == *cluster_state:ok* ]]; then break; fi
        sleep 0.1
    done
    # The rest of this unit is about CLIENT LIST's buffers and about Redis's configuration.
    only=()
    if [ "$1" = unit/introspection ]; then only=(--only '/^(MONITOR|CLIENT REPLY)'); fi
    TERM=dumb ./runtest --host 127.0.0.1 --port "$tested_port" --baseport $((port + 100)) \
        --durable "${mode[@]}" --ignore-encoding --ignore-digest --skipfile excluded \
        --timeout "${TIMEOUT:-600}" --tags "-needs:debug -needs:repl" --single "$1" "${only[@]}"
)

status=0
for unit in "${units[@]}"; do
    log=$work/${unit##*/}.log
    result=ok
    run_unit "$unit" > "$log" 2>&1 || { result="FAILED, see $log"; status=1; }
    count() { grep -c "^\[$1\]" "$log" || true; }
    printf '%-18s %4d passed, %2d failed, %2d excluded, %2d skipped by tag: %s\n' \
        "$unit" "$(count ok)" "$(count err)" "$(count skip)" "$(count ignore)" "$result"
done
exit $status
