#!/usr/bin/env bash
# Runs Redis's own tests against one FlareDB node that leads all slots: `run.sh [UNIT...]`, by
# default the units of what FlareDB has. The tests left out, each with its reason, are in
# excluded.txt. Needs Debian 12, tclsh and a build: FLAREDB=path, or target/release/flaredb.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../../../.." && pwd)
flaredb=${FLAREDB:-$top/target/release/flaredb}
work=${WORK:-$top/target/redis-suite}
port=${PORT:-26379}
units=("$@")
if [ ${#units[@]} -eq 0 ]; then
    units=(unit/type/string unit/type/incr unit/type/hash unit/keyspace unit/expire unit/scan
        unit/multi unit/dump)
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
# How Redis packs small hashes is not a question here.
sed -i -E '/r config set hash-max-/d' tests/unit/type/hash.tcl tests/unit/keyspace.tcl
# Where a value only has to be of another type, a hash is as good as a list or a set.
sed -i -E -e 's/r (sadd|lpush|rpush) (\S+) (\S+)$/r hset \2 field \3/' \
    -e 's/r rpop (\w+)/r hget \1 field/' \
    tests/unit/type/string.tcl tests/unit/type/incr.tcl
# The longest value may have 3 MiB.
sed -i 's/"abcd" 1000000/"abcd" 700000/' tests/unit/type/string.tcl
sed -E '/^#/d; /^$/d' "$here/excluded.txt" > excluded

rm -rf "$work/data"
cat > "$work/node.toml" << END
node = 1
cluster = "suite"
data = "$work/data"
cores = 1
groups = 1
replicas = 1
value_bytes_max = 3145728

[[nodes]]
id = 1
peer = "127.0.0.1:$((port + 1))"
client = "127.0.0.1:$port"
END
"$flaredb" start --config "$work/node.toml" > "$work/node.log" 2>&1 &
node=$!
trap 'kill $node 2> /dev/null; wait $node 2> /dev/null' EXIT
for _ in $(seq 100); do
    if exec 3<> "/dev/tcp/127.0.0.1/$port"; then break; fi 2> /dev/null
    sleep 0.1
done

singles=()
for unit in "${units[@]}"; do singles+=(--single "$unit"); done
./runtest --host 127.0.0.1 --port "$port" --durable --cluster-mode --ignore-encoding \
    --ignore-digest --skipfile excluded \
    --tags "-needs:debug -needs:repl" "${singles[@]}"
