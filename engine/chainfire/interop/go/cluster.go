package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const clientPort, peerPort, size = 22379, 22479, 3

// cluster is three processes of ChainFire or etcd on loopback.
type cluster struct {
	processes []*exec.Cmd
	endpoints []string
}

func address(port, member int) string { return fmt.Sprintf("127.0.0.1:%d", port+member) }

func (c *cluster) start(kind, program, dir string) {
	var peers []string
	config := "cluster = 'scenario'\ndata = 'data'\n"
	for i := range size {
		c.endpoints = append(c.endpoints, "http://"+address(clientPort, i))
		peers = append(peers, fmt.Sprintf("%d=http://%s", i+1, address(peerPort, i)))
		config += fmt.Sprintf("[[nodes]]\nid = %d\nclient = '%s'\npeer = '%s'\n",
			i+1, address(clientPort, i), address(peerPort, i))
	}
	file := filepath.Join(dir, "node.toml")
	check(os.WriteFile(file, []byte(config), 0o600))
	for i, client := range c.endpoints {
		id, peer := fmt.Sprint(i+1), "http://"+address(peerPort, i)
		data := filepath.Join(dir, id)
		arguments := []string{"start", "--config", file, "--node", id, "--data", data}
		if kind == "etcd" {
			arguments = []string{"--name", id, "--data-dir", data,
				"--listen-client-urls", client, "--advertise-client-urls", client,
				"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
				"--initial-cluster", strings.Join(peers, ",")}
		}
		process := exec.Command(program, arguments...)
		process.Stderr = must(os.Create(data + ".log"))
		check(process.Start())
		c.processes = append(c.processes, process)
	}
}

func (c *cluster) kill(member int) {
	// Both fail if the member has been killed before.
	_ = c.processes[member].Process.Kill()
	_ = c.processes[member].Wait()
}

// killLeader sends SIGKILL to the leader and returns the version that it reported.
func (c *cluster) killLeader(ctx context.Context, client *clientv3.Client) string {
	for i := 0; ; i = (i + 1) % size {
		status := must(client.Status(ctx, c.endpoints[i]))
		if status.Leader == status.Header.MemberId {
			c.kill(i)
			return status.Version
		}
	}
}

// connect returns a client of all members. An empty user does not authenticate.
func (c *cluster) connect(user string) *clientv3.Client {
	return must(clientv3.New(clientv3.Config{
		Endpoints: c.endpoints, Username: user, Password: password, Logger: zap.NewNop(),
	}))
}
