// Runs clientv3 and its concurrency package against three members with authentication enabled,
// and kills the leader halfway. Usage: scenario chainfire|etcd PROGRAM
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
)

const password, workers, rounds = "password", 4, 10

var members cluster

// check stops the members and exits if err is set.
func check(err error) {
	if err != nil {
		for i := range members.processes {
			members.kill(i)
		}
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(holds bool, what string) {
	if !holds {
		check(errors.New("expected: " + what))
	}
}

// retry repeats an idempotent call until it succeeds.
func retry[T any](ctx context.Context, call func() (T, error)) T {
	for {
		value, err := call()
		if err == nil || ctx.Err() != nil {
			return must(value, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func enableAuthentication(ctx context.Context) {
	client := members.connect("")
	retry(ctx, func() (any, error) { return client.Get(ctx, "ready") })
	for _, name := range []string{"root", "app"} {
		must(client.UserAdd(ctx, name, password))
		must(client.RoleAdd(ctx, name))
		must(client.UserGrantRole(ctx, name, name))
	}
	readWrite := clientv3.PermissionType(clientv3.PermReadWrite)
	must(client.RoleGrantPermission(ctx, "app", "app/", "app0", readWrite))
	must(client.AuthEnable(ctx))
	_, err := client.Get(ctx, "app/counter")
	expect(errors.Is(err, rpctypes.ErrUserEmpty), "an anonymous read fails")
}

// increment counts with a separate read and write, so that only the lock keeps it correct. It takes
// the lock through the Lock service or through the concurrency package.
func increment(ctx context.Context, useService bool, holders *atomic.Int32) {
	client := members.connect("app")
	session := must(concurrency.NewSession(client))
	mutex := concurrency.NewMutex(session, "app/lock")
	service := v3lockpb.NewLockClient(client.ActiveConnection())
	lock := func() (any, error) { return nil, mutex.Lock(ctx) }
	unlock := func() (any, error) { return nil, mutex.Unlock(ctx) }
	if useService {
		request := &v3lockpb.LockRequest{Name: []byte("app/lock"), Lease: int64(session.Lease())}
		key := &v3lockpb.UnlockRequest{Key: fmt.Appendf(nil, "app/lock/%x", session.Lease())}
		lock = func() (any, error) { return service.Lock(ctx, request) }
		unlock = func() (any, error) { return service.Unlock(ctx, key) }
	}
	for range rounds {
		retry(ctx, lock)
		expect(holders.Add(1) == 1, "the lock has one holder")
		get := func() (*clientv3.GetResponse, error) { return client.Get(ctx, "app/counter") }
		next := strconv.Itoa(must(strconv.Atoi(string(retry(ctx, get).Kvs[0].Value))) + 1)
		retry(ctx, func() (any, error) { return client.Put(ctx, "app/counter", next) })
		holders.Add(-1)
		retry(ctx, unlock)
	}
}

func scenario(ctx context.Context) string {
	enableAuthentication(ctx)
	root, app := members.connect("root"), members.connect("app")
	_, err := app.Put(ctx, "other", "")
	expect(errors.Is(err, rpctypes.ErrPermissionDenied), "a put outside the role's range fails")
	refused := <-app.Watch(ctx, "other")
	expect(refused.Canceled && refused.Err() != nil, "a watch outside the role's range fails")
	// This invalidates the client's token, so the next call authenticates again.
	must(root.UserChangePassword(ctx, "app", password))
	start := must(app.Put(ctx, "app/counter", "0")).Header.Revision

	app = members.connect("app")
	election := concurrency.NewElection(must(concurrency.NewSession(app)), "app/vote")
	check(election.Campaign(ctx, "first"))
	service := v3electionpb.NewElectionClient(app.ActiveConnection())
	lease := int64(must(concurrency.NewSession(app)).Lease())
	rival := &v3electionpb.CampaignRequest{
		Name: []byte("app/vote"), Lease: lease, Value: []byte("second"),
	}
	elected, finished := make(chan any, 1), make(chan any)
	go func() { elected <- retry(ctx, func() (any, error) { return service.Campaign(ctx, rival) }) }()

	var holders atomic.Int32
	for worker := range workers {
		go func() {
			increment(ctx, worker%2 == 0, &holders)
			finished <- nil
		}()
	}
	version, count := "", 0
	for watch := app.Watch(ctx, "app/counter", clientv3.WithRev(start)); count < workers*rounds; {
		response := <-watch
		if errors.Is(response.Err(), rpctypes.ErrLeaderChanged) {
			// etcd can fail the login with which the client resumes its watch.
			watch = app.Watch(ctx, "app/counter", clientv3.WithRev(start))
			continue
		}
		check(errors.Join(response.Err(), ctx.Err()))
		for _, event := range response.Events {
			value := must(strconv.Atoi(string(event.Kv.Value)))
			// A retried put repeats its value.
			expect(value == count || value == count+1, "the watch sees every value in order")
			count, start = value, event.Kv.ModRevision+1
		}
		if version == "" && count >= workers*rounds/4 {
			version = members.killLeader(ctx, root)
		}
	}
	for range workers {
		<-finished
	}

	expect(len(elected) == 0, "the first candidate still leads")
	check(election.Resign(ctx))
	<-elected
	expect(string((<-election.Observe(ctx)).Kvs[0].Value) == "second", "the rival leads")
	must(concurrency.NewSTM(app, func(stm concurrency.STM) error {
		stm.Put("app/copy", stm.Get("app/counter"))
		return nil
	}))
	copied := string(must(app.Get(ctx, "app/copy")).Kvs[0].Value)
	expect(copied == strconv.Itoa(workers*rounds), "no increment is lost")
	return fmt.Sprintf("version %s, %s increments under the lock, leader killed", version, copied)
}

func main() {
	expect(len(os.Args) == 3, "the arguments chainfire|etcd PROGRAM")
	dir := must(os.MkdirTemp("/var/tmp", "chainfire-scenario-"))
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	members.start(os.Args[1], os.Args[2], dir)
	fmt.Printf("%s: passed: %s\n", os.Args[1], scenario(ctx))
	for i := range size {
		members.kill(i)
	}
	check(os.RemoveAll(dir))
}
