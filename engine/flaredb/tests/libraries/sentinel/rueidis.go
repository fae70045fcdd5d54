// rueidis with Sentinel: reads from a replica, kills the master, and must write again. Takes the
// Sentinel ports.
package main

import (
	"context"
	"os"
	"regexp"
	"strconv"
	"syscall"
	"time"

	"github.com/redis/rueidis"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func connect(isReplica bool) rueidis.Client {
	// FlareDB has no client-side caching.
	options := rueidis.ClientOption{ReplicaOnly: isReplica, DisableCache: true}
	options.Sentinel.MasterSet = "mymaster"
	for _, port := range os.Args[1:] {
		options.InitAddress = append(options.InitAddress, "127.0.0.1:"+port)
	}
	client, err := rueidis.NewClient(options)
	check(err)
	return client
}

func main() {
	ctx, master, replica := context.Background(), connect(false), connect(true)
	write := func(value string) error {
		return master.Do(ctx, master.B().Set().Key("a").Value(value).Build()).Error()
	}
	expect := func(value string) {
		found, err := replica.Do(ctx, replica.B().Get().Key("a").Build()).ToString()
		check(err)
		if found != value {
			panic("the replica has " + found + " instead of " + value)
		}
	}
	check(write("1"))
	expect("1")
	info, err := master.Do(ctx, master.B().Info().Build()).ToString()
	check(err)
	pid, err := strconv.Atoi(regexp.MustCompile(`process_id:(\d+)`).FindStringSubmatch(info)[1])
	check(err)
	check(syscall.Kill(pid, syscall.SIGKILL))
	for attempts := 0; ; attempts++ {
		time.Sleep(100 * time.Millisecond)
		if err := write("2"); err == nil || attempts == 100 {
			check(err)
			break
		}
	}
	expect("2")
}
