// go-redis with Sentinel: kills its node, and must write again. Takes the standalone ports.
package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"syscall"

	"github.com/redis/go-redis/v9"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	options := redis.FailoverOptions{MasterName: "mymaster"}
	for _, port := range os.Args[1:] {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	ctx, client := context.Background(), redis.NewFailoverClient(&options)
	pid := func() int {
		return must(strconv.Atoi(client.InfoMap(ctx, "server").Item("Server", "process_id")))
	}
	must(client.MSet(ctx, "a", 1, "b", 1).Result())
	node := pid()
	must(0, syscall.Kill(node, syscall.SIGKILL))
	must(client.Set(ctx, "b", 2, 0).Result())
	if fmt.Sprint(must(client.MGet(ctx, "a", "b").Result())) != "[1 2]" || pid() == node {
		panic("wrong values or node after the failover")
	}
}
