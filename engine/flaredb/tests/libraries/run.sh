#!/usr/bin/env bash
# Runs lock, rate limiter and job queue libraries, unchanged, against the standalone ports of three
# FlareDB nodes and against one Redis as the control: `run.sh [SCENARIO...]`, by default all but
# `bullmq-soak`. Prints a line per scenario and server: `ok`, `FAILED`, or `refused` for a
# documented difference from Redis.
#
# Needs python3, Node.js 20, redis-server and redis-cli. The libraries are installed under WORK.
#   FLAREDB       the binary [default: target/release/flaredb]
#   REDIS_SERVER  the control [default: redis-server]
#   SERVERS       the servers to test [default: "redis flaredb"]
#   PORT          the first of ten loopback ports [default: 26400]
#   WORK          the directory for libraries, data and logs [default: target/libraries]
#   JOBS, KILLS   the size of `bullmq-soak` [default: 10000 jobs, 20 leader kills]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../../../.." && pwd)
flaredb=${FLAREDB:-$top/target/release/flaredb}
work=${WORK:-$top/target/libraries}
port=${PORT:-26400}
servers=${SERVERS:-redis flaredb}

python_packages=(redis==7.4.1 redlock-py==1.0.8 limits==5.8.0 rq==3.1.0 celery==5.7.0 kombu==5.7.0)
node_packages=(ioredis@6.2.0 redis@6.4.0 redlock@4.2.0 rate-limiter-flexible@11.7.1 bullmq@6.9.0
    socket.io@4.8.4 socket.io-client@4.8.4 @socket.io/redis-adapter@8.3.0)
python_scenarios=(redis-py-lock redlock-py limits limits-reset rq celery)
node_scenarios=(redlock rate-limiter-flexible bullmq socket.io socket.io-sharded)
scenarios=("$@")
if [ $# -eq 0 ]; then scenarios=("${python_scenarios[@]}" "${node_scenarios[@]}"); fi

install_libraries() {
    local wanted="${python_packages[*]} ${node_packages[*]}"
    if [ "$(cat "$work/installed" 2> /dev/null)" = "$wanted" ]; then return; fi
    python3 -m venv "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check "${python_packages[@]}"
    npm install --prefix "$work" --silent --no-save --no-package-lock --no-audit --no-fund \
        --ignore-scripts "${node_packages[@]}"
    echo "$wanted" > "$work/installed"
}

# Runs a command until its output matches a pattern, for at most a minute.
wait_for() {
    local pattern=$1
    shift
    for _ in $(seq 600); do
        if [[ $("$@" 2> /dev/null) == *$pattern* ]]; then return; fi
        sleep 0.1
    done
    echo "timed out waiting for '$pattern' from '$*'; see the logs in $work/run" >&2
    exit 1
}

start_redis() {
    "${REDIS_SERVER:-redis-server}" --bind 127.0.0.1 --port "$port" --dir "$work/run" --save '' \
        > "$work/run/redis.log" &
    echo $! > "$work/run/redis.pid"
    wait_for PONG redis-cli -p "$port" ping
}

# Node N has the standalone port PORT+N, the cluster port PORT+3+N and the peer port PORT+6+N.
start_flaredb() {
    local node peer
    for node in 1 2 3; do
        {
            printf 'node = %d\ncluster = "libraries"\n' "$node"
            printf 'data = "%s"\n' "$work/run/node-$node"
            printf 'cores = 1\npin = false\ngroups = 6\nreplicas = 3\n'
            printf 'standalone = "127.0.0.1:%d"\n' $((port + node))
            for peer in 1 2 3; do
                printf '\n[[nodes]]\nid = %d\n' "$peer"
                printf 'client = "127.0.0.1:%d"\n' $((port + 3 + peer))
                printf 'peer = "127.0.0.1:%d"\n' $((port + 6 + peer))
            done
        } > "$work/run/node-$node.toml"
        "$flaredb" start --config "$work/run/node-$node.toml" > "$work/run/node-$node.log" 2>&1 &
        echo $! > "$work/run/node-$node.pid"
        disown
    done
    for node in 1 2 3; do
        wait_for cluster_state:ok redis-cli -p $((port + 3 + node)) cluster info
    done
}

stop_servers() {
    local file
    for file in "$work"/run/*.pid; do kill -9 "$(cat "$file")" 2> /dev/null || true; done
    wait 2> /dev/null
}

# Runs one scenario. It gets three ports: one of each node, or that of Redis three times.
run_scenario() {
    local scenario=$1
    shift
    if [ "$scenario" = bullmq-soak ]; then
        timeout 1800 node "$here/soak.js" "$flaredb" "$work/run" "$@"
    elif [[ " ${python_scenarios[*]} " == *" $scenario "* ]]; then
        timeout 300 "$work/venv/bin/python" "$here/scenarios.py" "$scenario" "$@"
    else
        timeout 300 node "$here/scenarios.js" "$scenario" "$@"
    fi
}

rm -rf "$work/run"
mkdir -p "$work/run"
install_libraries
export NODE_PATH=$work/node_modules PYTHONDONTWRITEBYTECODE=1
trap 'stop_servers 2> /dev/null' EXIT
for server in $servers; do "start_$server"; done

status=0
for scenario in "${scenarios[@]}"; do
    for server in $servers; do
        ports=($((port + 1)) $((port + 2)) $((port + 3)))
        if [ "$server" = redis ]; then
            if [ "$scenario" = bullmq-soak ]; then continue; fi
            ports=("$port" "$port" "$port")
        fi
        log=$work/run/$scenario-$server.log
        code=0
        summary=$(run_scenario "$scenario" "${ports[@]}" 2> "$log") || code=$?
        case $code in
            0) result=ok ;;
            3) result=refused ;;
            *) result=FAILED summary="see $log" status=1 ;;
        esac
        printf '%-22s %-8s %-8s %s\n' "$scenario" "$server" "$result" "$summary"
    done
done
exit $status
