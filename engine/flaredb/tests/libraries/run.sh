#!/usr/bin/env bash
# Runs client, cache, session, lock, rate limiter and job queue libraries, unchanged, against three
# FlareDB nodes and against Redis as the control: `run.sh [SCENARIO...]`, by default all but
# `bullmq-soak` and the `*-backlog` ones. Prints a line per scenario and server: `ok` or `FAILED`.
# The `*-cluster` scenarios use the cluster ports and a Redis Cluster, and `*-sentinel-port` the
# Sentinel ports. All others use the standalone ports and one Redis. Those with Sentinel kill a node,
# and have no control.
#
# Needs Python 3.14, Node.js 26, redis-server 7 and redis-cli. go-redis also needs Go 1.27, the Java
# libraries need JDK 25 and Maven 3.10, and Sidekiq needs `sidekiq` (Debian's ruby-sidekiq 6.4.1).
# rueidis needs Go, redis-rs needs cargo, and redis-rb and Predis need Debian's ruby-redis, php-cli
# and php-predis. The other libraries are installed under WORK.
#   FLAREDB       the binary [default: target/release/flaredb]
#   REDIS_SERVER  the control [default: redis-server]
#   SERVERS       the servers to test [default: "redis flaredb"]
#   PORT          the first of 22 loopback ports [default: 26400]
#   WORK          the directory for libraries, data and logs [default: target/libraries]
#   JOBS, KILLS   the size of `bullmq-soak` [default: 10000 jobs, 20 leader kills]
# `backlog` stands for all `*-backlog` scenarios; backlog.py lists their settings.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
top=$(cd "$here/../../../.." && pwd)
flaredb=${FLAREDB:-$top/target/release/flaredb}
work=${WORK:-$top/target/libraries}
port=${PORT:-26400}
servers=${SERVERS:-redis flaredb}

# A dependency of redis-om has no release for Python 3.15, so .python-version selects 3.14.
python_packages=(redis==8.2.1 redlock-py==1.0.8 limits==5.8.0 rq==3.1.0 celery==5.7.0 kombu==5.7.0
    dramatiq==2.2.1 taskiq==0.13.0 taskiq-redis==1.2.4 faststream==0.7.9
    django==6.1.4 django-redis==7.0.0 redis-om==1.2.0)
node_packages=(ioredis@6.2.0 redis@6.4.0 redlock@4.2.0 rate-limiter-flexible@11.10.0 bullmq@6.9.14
    socket.io@4.8.4 socket.io-client@4.8.4 @socket.io/redis-adapter@8.3.0)
go_packages=(github.com/redis/go-redis/v9@v9.24.1 github.com/redis/rueidis@v1.0.80)
rust_package=redis@1
java_packages=(redis.clients:jedis:8.0.2 io.lettuce:lettuce-core:7.9.0.RELEASE
    org.redisson:redisson:4.9.0 org.slf4j:slf4j-simple:2.0.20
    org.springframework.session:spring-session-data-redis:4.2.0 org.springframework:spring-web:7.1.1
    jakarta.servlet:jakarta.servlet-api:6.1.0)
python_scenarios=(redis-py-lock redlock-py limits limits-reset rq celery django-redis redis-om)
node_scenarios=(redlock rate-limiter-flexible bullmq socket.io socket.io-sharded)
uses_streams='taskiq|faststream'
uses_go='(^| )go-redis|rueidis'
uses_java='jedis|lettuce|redisson|spring-session'
scenarios=("$@")
if [ $# -eq 0 ]; then
    scenarios=("${python_scenarios[@]}" taskiq faststream "${node_scenarios[@]}")
    scenarios+=({go-redis,jedis,lettuce,redisson}{,-cluster})
    scenarios+=({go-redis,jedis{,-pool},lettuce{,-replica},ioredis-replica,redisson}-sentinel)
    scenarios+=({jedis{,-pool},lettuce-replica,redisson}-sentinel-port)
    scenarios+=({redis-rs,predis,redis-rb,rueidis}-sentinel-port)
    # Runs last because it leaves keyspace notifications enabled.
    scenarios+=(spring-session)
elif [ "$*" = backlog ]; then
    scenarios=({bullmq,dramatiq,rq,celery,sidekiq}-backlog)
fi

install_libraries() {
    local wanted="${python_packages[*]} ${node_packages[*]}"
    if [ "$(cat "$work/installed" 2> /dev/null)" = "$wanted" ]; then return; fi
    python3 -m venv --clear "$work/venv"
    "$work/venv/bin/pip" install --quiet --disable-pip-version-check "${python_packages[@]}"
    npm install --prefix "$work" --silent --no-save --no-package-lock --no-audit --no-fund \
        --ignore-scripts "${node_packages[@]}"
    echo "$wanted" > "$work/installed"
}

build_go() (
    mkdir -p "$work/go"
    cd "$work/go"
    cp "$here/go_redis.go" .
    if [ ! -e go.mod ]; then go mod init scenario; fi
    go get "${go_packages[@]}"
    go build -o go_redis .
    go build -o sentinel "$here/sentinel/client.go"
    go build -o rueidis "$here/sentinel/rueidis.go"
)

build_rust() (
    mkdir -p "$work/rust/src"
    cd "$work/rust"
    printf '[package]\nname = "client"\nedition = "2024"\n[workspace]\n' > Cargo.toml
    cp "$here/sentinel/client.rs" src/main.rs
    cargo add --quiet "$rust_package" --features sentinel
    cargo build --quiet --target-dir target
)

build_java() (
    mkdir -p "$work/java"
    cd "$work/java"
    {
        echo '<project><modelVersion>4.0.0</modelVersion><groupId>flaredb</groupId>'
        echo '<artifactId>scenarios</artifactId><version>1</version><dependencies>'
        for package in "${java_packages[@]}"; do
            IFS=: read -r group artifact version <<< "$package"
            echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId>"
            echo "<version>$version</version></dependency>"
        done
        echo '</dependencies></project>'
    } > pom.xml
    rm -rf jars
    mvn --quiet --batch-mode dependency:copy-dependencies -DoutputDirectory=jars >&2
    javac -Xlint:all -Werror -proc:none -cp 'jars/*' -d . "$here"/{java,sentinel}/*.java
)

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

# Node N has the client port PORT+9+N and the bus port PORT+12+N.
start_redis_cluster() {
    local node client slots=("0 5460" "5461 10922" "10923 16383")
    for node in 1 2 3; do
        client=$((port + 9 + node))
        "${REDIS_SERVER:-redis-server}" --bind 127.0.0.1 --port "$client" --dir "$work/run" \
            --save '' --cluster-enabled yes --cluster-port $((client + 3)) \
            --cluster-config-file "redis-$node.conf" > "$work/run/redis-$node.log" &
        echo $! > "$work/run/redis-$node.pid"
        wait_for PONG redis-cli -p "$client" ping
        redis-cli -p "$client" > /dev/null <<< "cluster addslotsrange ${slots[node - 1]}
            cluster meet 127.0.0.1 $((port + 10)) $((port + 13))"
    done
    for node in 1 2 3; do
        wait_for cluster_state:ok redis-cli -p $((port + 9 + node)) cluster info
    done
}

# Node N has the standalone port PORT+N, the cluster port PORT+3+N, the peer port PORT+6+N, the
# Sentinel port PORT+15+N and the replica port PORT+18+N. Starts those that do not run.
start_flaredb() {
    local node peer
    for node in 1 2 3; do
        if kill -0 "$(cat "$work/run/node-$node.pid" 2>&1)" 2> /dev/null; then continue; fi
        {
            printf 'node = %d\ncluster = "libraries"\n' "$node"
            printf 'data = "%s"\n' "$work/run/node-$node"
            printf 'cores = 1\npin = false\ngroups = 6\nreplicas = 3\n'
            # The scenarios place leaders and slots themselves.
            printf 'initial_autopilot = false\n'
            printf 'standalone = "127.0.0.1:%d"\n' $((port + node))
            printf 'sentinel = "127.0.0.1:%d"\n' $((port + 15 + node))
            if [ -n "${has_replica_ports:-}" ]; then
                printf 'sentinel_replica = "127.0.0.1:%d"\n' $((port + 18 + node))
            fi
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
        wait_for 'config-epoch?[1-9]' redis-cli -p $((port + 15 + node)) sentinel masters
    done
}

# Restarts the nodes if they need replica ports and have none, or the other way round. Without them,
# the standalone ports are listed as replicas.
configure_replica_ports() {
    local wanted="" node pid
    if [[ $1 == *-sentinel-port ]]; then wanted=yes; fi
    if [ "$wanted" = "${has_replica_ports:-}" ]; then return; fi
    has_replica_ports=$wanted
    for node in 1 2 3; do
        pid=$(cat "$work/run/node-$node.pid")
        kill -9 "$pid"
        while kill -0 "$pid" 2> /dev/null; do sleep 0.1; done
    done
    start_flaredb
}

stop_servers() {
    local file
    for file in "$work"/run/*.pid; do kill -9 "$(cat "$file")" 2> /dev/null || true; done
    wait 2> /dev/null
}

# Runs one scenario. It gets three ports: one of each node, or that of Redis three times.
run_scenario() {
    local scenario=$1 python=$work/venv/bin/python
    if [ "$scenario" = bullmq-soak ]; then
        timeout 1800 node "$here/soak.js" "$flaredb" "$work/run" "${@:2}"
    elif [[ $scenario == *-backlog ]]; then
        "$python" "$here/backlog/backlog.py" "$flaredb" "$work/run" "$@"
    elif [[ $scenario =~ $uses_streams ]]; then
        timeout 300 "$python" "$here/streams.py" "$@"
    elif [ "$scenario" = go-redis-sentinel ]; then
        timeout 300 "$work/go/sentinel" "${@:2}"
    elif [ "$scenario" = lettuce-sentinel ]; then
        timeout 300 java -cp "$work/java:$work/java/jars/*" Client "${@:2}"
    elif [ "$scenario" = ioredis-replica-sentinel ]; then
        ROLE=slave timeout 300 node "$here/sentinel/client.js" "${@:2}"
    elif [ "$scenario" = redis-rs-sentinel-port ]; then
        timeout 300 "$work/rust/target/debug/client" "${@:2}"
    elif [ "$scenario" = predis-sentinel-port ]; then
        timeout 300 php "$here/sentinel/client.php" "${@:2}"
    elif [ "$scenario" = redis-rb-sentinel-port ]; then
        timeout 300 ruby "$here/sentinel/client.rb" "${@:2}"
    elif [ "$scenario" = rueidis-sentinel-port ]; then
        timeout 300 "$work/go/rueidis" "${@:2}"
    elif [[ $scenario == *-sentinel* ]]; then
        timeout 300 java -cp "$work/java:$work/java/jars/*" EventClient "${1%-port}" "${@:2}"
    elif [[ $scenario =~ $uses_go ]]; then
        timeout 300 "$work/go/go_redis" "$@"
    elif [[ $scenario =~ $uses_java ]]; then
        timeout 300 java -cp "$work/java:$work/java/jars/*" scenarios.Scenarios "$@"
    elif [[ " ${python_scenarios[*]} " == *" $scenario "* ]]; then
        timeout 300 "$python" "$here/scenarios.py" "$@"
    else
        timeout 300 node "$here/scenarios.js" "$@"
    fi
}

rm -rf "$work/run"
mkdir -p "$work/run"
install_libraries
if [[ ${scenarios[*]} =~ $uses_go ]]; then build_go; fi
if [[ ${scenarios[*]} =~ $uses_java ]]; then build_java; fi
if [[ ${scenarios[*]} == *redis-rs* ]]; then build_rust; fi
export NODE_PATH=$work/node_modules PYTHONDONTWRITEBYTECODE=1
trap 'stop_servers 2> /dev/null' EXIT
for server in $servers; do "start_$server"; done
if [[ $servers == *redis* && ${scenarios[*]} == *-cluster* ]]; then start_redis_cluster; fi

status=0
for scenario in "${scenarios[@]}"; do
    for server in $servers; do
        case $server:$scenario in
            # Redis 7.0, the usual control, has no TTLs for fields.
            redis:bullmq-soak | redis:*-sentinel* | redis:redis-om) continue ;;
            redis:*-cluster) ports=($((port + 10)) $((port + 11)) $((port + 12))) ;;
            redis:*) ports=("$port" "$port" "$port") ;;
            *-cluster) ports=($((port + 4)) $((port + 5)) $((port + 6))) ;;
            *-sentinel-port) ports=($((port + 16)) $((port + 17)) $((port + 18))) ;;
            *) ports=($((port + 1)) $((port + 2)) $((port + 3))) ;;
        esac
        if [ "$server" = flaredb ]; then configure_replica_ports "$scenario"; fi
        # The scenarios for both ports of FlareDB use the same keys.
        if [ "$server" = flaredb ]; then wait_for OK redis-cli -p $((port + 1)) flushall; fi
        log=$work/run/$scenario-$server.log
        code=0
        summary=$(run_scenario "$scenario" "${ports[@]}" 2> "$log") || code=$?
        case $code in
            0) result=ok ;;
            *) result=FAILED summary="${summary:+$summary; }see $log" status=1 ;;
        esac
        printf '%-30s %-8s %-8s %s\n' "$scenario" "$server" "$result" "$summary"
        if [[ $scenario == *-sentinel* ]]; then start_flaredb; fi
    done
done
exit $status
