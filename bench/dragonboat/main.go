// Command dragonboat-node is a node of `bench scale` that runs dragonboat instead of the engine.
// Like `bench node`, it reads commands from standard input and replies with lines of JSON.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/lni/dragonboat/v3"
	"github.com/lni/dragonboat/v3/config"
	"github.com/lni/dragonboat/v3/logger"
)

// The timing of dragonboat's examples.
const (
	tickMillis     = 200
	heartbeatTicks = 1
	electionTicks  = 10
)

// About the engine's default of 64 MiB of log between snapshots.
const snapshotEntries = 300_000

type node struct {
	host   *dragonboat.NodeHost
	id     uint64
	groups uint64
	writer *writer
}

type stats struct {
	StartMillis uint64            `json:"start_millis"`
	Known       uint64            `json:"known"`
	Metrics     map[string]uint64 `json:"metrics"`
}

func start(
	id uint64, ports []string, groups uint64, dir string, workers uint64, onDisk bool,
) (*node, error) {
	members := make(map[uint64]dragonboat.Target)
	for place, port := range ports {
		members[uint64(place+1)] = "127.0.0.1:" + port
	}
	expert := config.ExpertConfig{
		Engine: config.GetDefaultEngineConfig(),
		LogDB:  config.GetDefaultLogDBConfig(),
	}
	if workers > 0 {
		expert.LogDB.Shards = workers
		expert.Engine.ExecShards = workers
		expert.Engine.CommitShards = workers
		expert.Engine.ApplyShards = workers
	}
	host, err := dragonboat.NewNodeHost(config.NodeHostConfig{
		NodeHostDir:    dir,
		RTTMillisecond: tickMillis,
		RaftAddress:    members[id],
		Expert:         expert,
	})
	if err != nil {
		return nil, err
	}
	for group := uint64(1); group <= groups; group++ {
		settings := config.Config{
			NodeID:             id,
			ClusterID:          group,
			ElectionRTT:        electionTicks,
			HeartbeatRTT:       heartbeatTicks,
			CheckQuorum:        true,
			SnapshotEntries:    snapshotEntries,
			CompactionOverhead: snapshotEntries / 10,
		}
		if onDisk {
			err = host.StartOnDiskCluster(members, false, newFileStore(dir), settings)
		} else {
			err = host.StartCluster(members, false, newStore, settings)
		}
		if err != nil {
			return nil, err
		}
	}
	return &node{host: host, id: id, groups: groups}, nil
}

// leader returns the leader of a group, or 0 if none is known.
func (n *node) leader(group uint64) uint64 {
	leader, isKnown, err := n.host.GetLeaderID(group)
	if err != nil || !isKnown {
		return 0
	}
	return leader
}

func (n *node) stats() stats {
	var known, led uint64
	for group := uint64(1); group <= n.groups; group++ {
		leader := n.leader(group)
		if leader != 0 {
			known++
		}
		if leader == n.id {
			led++
		}
	}
	return stats{Known: known, Metrics: map[string]uint64{"groups_led": led}}
}

func (n *node) execute(line string) (any, error) {
	switch name, argument, _ := strings.Cut(strings.TrimSpace(line), " "); name {
	case "write":
		var j job
		if err := json.Unmarshal([]byte(argument), &j); err != nil {
			return nil, err
		}
		n.writer = startWriter(n, j)
		return nil, nil
	case "progress":
		return n.writer.takeProgress(), nil
	case "stop":
		n.writer.stop()
		return nil, nil
	case "stats":
		return n.stats(), nil
	default:
		return nil, fmt.Errorf("unknown command %q", name)
	}
}

func run() error {
	id := flag.Uint64("id", 0, "node ID, starting at 1")
	ports := flag.String("ports", "", "peer ports of all nodes in ID order, comma-separated")
	groups := flag.Uint64("groups", 0, "number of groups")
	dir := flag.String("dir", "", "data directory")
	workers := flag.Uint64("workers", 0, "workers per stage and log shards; 0 for the default, 16")
	onDisk := flag.Bool("on-disk", false, "store the values in one file per group")
	flag.Parse()
	for _, name := range []string{"raft", "rsm", "transport", "logdb", "dragonboat", "config"} {
		logger.GetLogger(name).SetLevel(logger.ERROR)
	}
	n, err := start(*id, strings.Split(*ports, ","), *groups, *dir, *workers, *onDisk)
	if err != nil {
		return err
	}
	input, output := bufio.NewReader(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		line, err := input.ReadString('\n')
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		reply, err := n.execute(line)
		if err != nil {
			return err
		}
		if err := output.Encode(reply); err != nil {
			return err
		}
	}
}

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "dragonboat-node:", err)
		os.Exit(1)
	}
}
