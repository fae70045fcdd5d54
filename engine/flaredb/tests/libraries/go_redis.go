// The scenario for go-redis: `go_redis NAME PORT PORT PORT`. See run.sh.
// A name that ends in "-cluster" selects the cluster client.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

var (
	ctx       = context.Background()
	isCluster = strings.HasSuffix(os.Args[1], "-cluster")
)

func connect(n int) redis.UniversalClient {
	address := "127.0.0.1:" + os.Args[2+n%3]
	if isCluster {
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{address}})
	}
	return redis.NewClient(&redis.Options{Addr: address})
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// equal compares a value with its expected text.
func equal(actual any, expected string) {
	if fmt.Sprint(actual) != expected {
		log.Panicf("expected %s, got %v", expected, actual)
	}
}

func expect[T any](command interface{ Result() (T, error) }, expected string) {
	equal(must(command.Result()), expected)
}

func dataTypes(a, b redis.UniversalClient) {
	expect(a.Set(ctx, "go:string", "v", time.Hour), "OK")
	expect(b.SetNX(ctx, "go:string", "w", time.Hour), "false")
	expect(b.GetDel(ctx, "go:string"), "v")
	equal(errors.Is(a.Get(ctx, "go:string").Err(), redis.Nil), "true")
	expect(a.HSet(ctx, "go:hash", "x", 1, "y", 2), "2")
	expect(b.HIncrByFloat(ctx, "go:hash", "x", 0.5), "1.5")
	expect(b.HGetAll(ctx, "go:hash"), "map[x:1.5 y:2]")
	expect(a.SAdd(ctx, "go:set", "m"), "1")
	expect(b.SMembers(ctx, "go:set"), "[m]")
	expect(a.ZAdd(ctx, "go:zset", redis.Z{Score: 2.5, Member: "m"}), "1")
	expect(b.ZRangeWithScores(ctx, "go:zset", 0, -1), "[{2.5 m}]")
	expect(a.XAdd(ctx, &redis.XAddArgs{Stream: "go:log", ID: "1-1", Values: []any{"f", 1}}), "1-1")
	read := &redis.XReadArgs{Streams: []string{"go:log", "0"}}
	equal(must(b.XRead(ctx, read).Result())[0].Messages[0].Values, "map[f:1]")
	time.AfterFunc(100*time.Millisecond, func() { expect(a.RPush(ctx, "go:list", "job"), "1") })
	expect(b.BLPop(ctx, time.Minute, "go:list"), "[go:list job]")
}

func pipelineAndScan(a, b redis.UniversalClient) {
	replies := must(a.Pipelined(ctx, func(pipe redis.Pipeliner) error {
		for n := range 500 {
			pipe.Incr(ctx, fmt.Sprint("go:key:", n%100))
		}
		return nil
	}))
	for n, reply := range replies {
		expect(reply.(*redis.IntCmd), fmt.Sprint(n/100+1))
	}
	var keys sync.Map
	scan := func(_ context.Context, node *redis.Client) error {
		pages := node.Scan(ctx, 0, "go:key:*", 20).Iterator()
		for pages.Next(ctx) {
			keys.Store(pages.Val(), true)
		}
		return pages.Err()
	}
	if isCluster {
		check(b.(*redis.ClusterClient).ForEachMaster(ctx, scan))
	} else {
		check(scan(ctx, b.(*redis.Client)))
	}
	count := 0
	keys.Range(func(_, _ any) bool { count++; return true })
	equal(count, "100")
}

// increment adds one with WATCH and MULTI, and retries after a conflict.
func increment(client redis.UniversalClient, key string) {
	err := error(redis.TxFailedErr)
	for errors.Is(err, redis.TxFailedErr) {
		err = client.Watch(ctx, func(tx *redis.Tx) error {
			value := must(tx.Get(ctx, key).Int())
			_, err := tx.TxPipelined(ctx, func(pipe redis.Pipeliner) error {
				return pipe.Set(ctx, key, value+1, 0).Err()
			})
			return err
		}, key)
	}
	check(err)
}

func transactions(clients []redis.UniversalClient) {
	expect(clients[0].Set(ctx, "go:count", 0, 0), "OK")
	var running sync.WaitGroup
	for _, client := range clients {
		running.Go(func() {
			for range 10 {
				increment(client, "go:count")
			}
		})
	}
	running.Wait()
	expect(clients[0].Get(ctx, "go:count"), "30")
}

func scripts(a, b redis.UniversalClient) {
	script := redis.NewScript("return redis.call('incrby', KEYS[1], ARGV[1])")
	expect(script.Load(ctx, a), script.Hash())
	expect(script.Exists(ctx, b), "[true]")
	expect(script.EvalSha(ctx, b, []string{"go:script"}, 2), "2")
	expect(b.ScriptFlush(ctx), "OK")
	expect(script.Exists(ctx, a), "[false]")
	expect(script.Run(ctx, a, []string{"go:script"}, 3), "5")
}

func pubSub(a, b redis.UniversalClient) {
	plain, sharded := a.Subscribe(ctx, "go:news"), a.SSubscribe(ctx, "go:shard")
	must(plain.Receive(ctx))
	must(sharded.Receive(ctx))
	check(b.Publish(ctx, "go:news", "one").Err())
	check(b.SPublish(ctx, "go:shard", "two").Err())
	equal(must(plain.ReceiveMessage(ctx)).Payload, "one")
	equal(must(sharded.ReceiveMessage(ctx)).Payload, "two")
}

func main() {
	a, b, c := connect(0), connect(1), connect(2)
	equal(must(a.Command(ctx).Result())["get"].FirstKeyPos, "1")
	dataTypes(a, b)
	pipelineAndScan(b, c)
	transactions([]redis.UniversalClient{a, b, c})
	scripts(c, a)
	pubSub(a, b)
	fmt.Println("data types, BLPOP, pipeline, scan, 30 of 30 watched increments, scripts, pub/sub")
}
