// Command etcdload is the load generator with etcd's own client.
//
//	etcdload (all | leader) KEYS ENDPOINT...
//
// benchmarks/harness/generator.py explains what it reads and answers.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.uber.org/zap"
)

const (
	requestTimeout = 20 * time.Second
	keysPerFill    = 128 // etcd's limit for one transaction
	keysPerRead    = 10
	keysPerScan    = 100
	lateSecondsMax = 0.1
)

var putShares = map[string]float64{"put": 1, "get": 0, "mix": 0.05}

type sample struct {
	Latencies []float64 `json:"latencies"`
	Seconds   float64   `json:"seconds"`
	Error     string    `json:"error"`
}

// A call makes one request. It returns io.EOF if there are no more.
type call func(context.Context) error

func main() {
	log.SetFlags(0)
	if len(os.Args) < 4 {
		log.Fatal("usage: etcdload (all | leader) KEYS ENDPOINT...")
	}
	keys, err := strconv.Atoi(os.Args[2])
	check(err)
	rand.Seed(int64(os.Getpid()))
	client := dial(os.Args[3:]...)
	if os.Args[1] == "leader" {
		client = dialLeader(client)
	}
	var clients []*clientv3.Client
	for {
		var operation string
		var valueBytes, inFlight int
		var seconds float64
		if _, err = fmt.Scan(&operation, &valueBytes, &inFlight, &seconds); err == io.EOF {
			return
		}
		check(err)
		value := strings.Repeat("v", valueBytes)
		var next call
		switch operation {
		case "crowd":
			var count int
			var timeout, perSecond float64
			var name, hasLightLoad string
			_, err = fmt.Scan(&count, &timeout, &name, &perSecond, &hasLightLoad)
			check(err)
			name, err = strconv.Unquote(name)
			check(err)
			for len(clients) < count {
				clients = append(clients, dial(client.Endpoints()...))
			}
			calls := make([]call, count)
			for at := range calls {
				if name == "transaction" {
					calls[at] = pairs(clients[at], keys, value)
				} else {
					calls[at] = requests(clients[at], keys, value, putShares[name])
				}
			}
			check(json.NewEncoder(os.Stdout).Encode(crowd(calls, inFlight, perSecond, seconds, timeout)))
			continue
		case "fill":
			next = fill(client, keys, value)
		case "put", "get", "mix":
			next = during(seconds, requests(client, keys, value, putShares[operation]))
		case "get-put":
			next = during(seconds, getAndPut(client, keys, value))
		case "counted":
			next = times(int64(seconds), requests(client, keys, value, 1))
		case "batch", "local", "across":
			next = during(seconds, pairs(client, keys, value))
		case "hot":
			next = during(seconds, pairs(client, 2, value))
		case "sale":
			next = during(seconds, sales(client, keys, value))
		case "lock":
			next = during(seconds, locks(client, keys))
		case "job":
			next = during(seconds, jobs(client, value))
		case "read", "many":
			next = during(seconds, reads(client, keys))
		case "scan":
			next = during(seconds, scans(client, keys))
		default:
			log.Fatal("there is no operation ", operation)
		}
		check(json.NewEncoder(os.Stdout).Encode(measure(next, inFlight)))
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func dial(endpoints ...string) *clientv3.Client {
	// The client would warn of each failed call, and the callers already count or report those.
	logging := zap.NewProductionConfig()
	logging.Level.SetLevel(zap.ErrorLevel)
	config := clientv3.Config{Endpoints: endpoints, DialTimeout: requestTimeout, LogConfig: &logging}
	client, err := clientv3.New(config)
	check(err)
	return client
}

// dialLeader replaces a client by one that asks only the leader, which need not forward anything.
func dialLeader(client *clientv3.Client) *clientv3.Client {
	defer client.Close()
	within, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	for {
		for _, endpoint := range client.Endpoints() {
			status, err := client.Status(within, endpoint)
			check(err)
			if status.Leader == status.Header.MemberId {
				return dial(endpoint)
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func key(number int) string {
	return fmt.Sprintf("key:%012d", number)
}

// during makes calls until the time is over.
func during(seconds float64, next call) call {
	started := time.Now()
	return func(within context.Context) error {
		if time.Since(started).Seconds() >= seconds {
			return io.EOF
		}
		return next(within)
	}
}

// times makes a number of calls.
func times(count int64, next call) call {
	return func(within context.Context) error {
		if atomic.AddInt64(&count, -1) < 0 {
			return io.EOF
		}
		return next(within)
	}
}

// getAndPut gets a random key, and then puts it.
func getAndPut(client *clientv3.Client, keys int, value string) call {
	return func(within context.Context) error {
		name := key(rand.Intn(keys))
		_, err := client.Get(within, name)
		if err == nil {
			_, err = client.Put(within, name, value)
		}
		return err
	}
}

// requests puts and gets random keys. Gets are linearizable: the default.
func requests(client *clientv3.Client, keys int, value string, putShare float64) call {
	return func(within context.Context) error {
		if rand.Float64() < putShare {
			_, err := client.Put(within, key(rand.Intn(keys)), value)
			return err
		}
		answer, err := client.Get(within, key(rand.Intn(keys)))
		if err == nil && len(answer.Kvs) == 0 {
			return errors.New("a key has no value")
		}
		return err
	}
}

// pairs puts two random keys in one transaction.
func pairs(client *clientv3.Client, keys int, value string) call {
	return func(within context.Context) error {
		first := rand.Intn(keys)
		second := (first + 1 + rand.Intn(keys-1)) % keys
		puts := []clientv3.Op{clientv3.OpPut(key(first), value), clientv3.OpPut(key(second), value)}
		_, err := client.Txn(within).Then(puts...).Commit()
		return err
	}
}

// sales puts the first two keys and a random other one in one transaction.
func sales(client *clientv3.Client, keys int, value string) call {
	first, second := clientv3.OpPut(key(0), value), clientv3.OpPut(key(1), value)
	return func(within context.Context) error {
		own := clientv3.OpPut(key(2+rand.Intn(keys-2)), value)
		_, err := client.Txn(within).Then(first, second, own).Commit()
		return err
	}
}

// reads gets random keys in one transaction.
func reads(client *clientv3.Client, keys int) call {
	return func(within context.Context) error {
		gets := make([]clientv3.Op, keysPerRead)
		for at := range gets {
			gets[at] = clientv3.OpGet(key(rand.Intn(keys)))
		}
		answer, err := client.Txn(within).Then(gets...).Commit()
		if err != nil {
			return err
		}
		for _, each := range answer.Responses {
			if len(each.GetResponseRange().Kvs) == 0 {
				return errors.New("a key has no value")
			}
		}
		return nil
	}
}

// scans lists the keys that differ from a random one only in the last two digits.
func scans(client *clientv3.Client, keys int) call {
	return func(within context.Context) error {
		one := key(rand.Intn(keys))
		answer, err := client.Get(within, one[:len(one)-2], clientv3.WithPrefix())
		if err == nil && len(answer.Kvs) != keysPerScan {
			return errors.New("a key has no value")
		}
		return err
	}
}

// locks takes and releases one lock after the other, all with the same lease.
func locks(client *clientv3.Client, keys int) call {
	session, err := concurrency.NewSession(client)
	check(err)
	var taken int64
	return func(within context.Context) error {
		name := fmt.Sprintf("lock:%d", atomic.AddInt64(&taken, 1)%int64(keys))
		mutex := concurrency.NewMutex(session, name)
		if err := mutex.Lock(within); err != nil {
			return err
		}
		return mutex.Unlock(within)
	}
}

// jobs puts a key, claims it with a condition, and deletes it.
func jobs(client *clientv3.Client, value string) call {
	return func(within context.Context) error {
		name := fmt.Sprintf("job:%d", rand.Int63())
		if _, err := client.Put(within, name, value); err != nil {
			return err
		}
		isFree := clientv3.Compare(clientv3.Version(name), "=", 1)
		if _, err := client.Txn(within).If(isFree).Then(clientv3.OpPut(name, value)).Commit(); err != nil {
			return err
		}
		_, err := client.Delete(within, name)
		return err
	}
}

// fill puts every key once.
func fill(client *clientv3.Client, keys int, value string) call {
	var taken int64
	return func(within context.Context) error {
		end := int(atomic.AddInt64(&taken, keysPerFill))
		var puts []clientv3.Op
		for number := end - keysPerFill; number < end && number < keys; number++ {
			puts = append(puts, clientv3.OpPut(key(number), value))
		}
		if puts == nil {
			return io.EOF
		}
		_, err := client.Txn(within).Then(puts...).Commit()
		return err
	}
}

// measure keeps inFlight calls going, until there are no more or they fail.
func measure(next call, inFlight int) sample {
	result := sample{Latencies: []float64{}}
	var mutex sync.Mutex
	var callers sync.WaitGroup
	started := time.Now()
	for count := 0; count < inFlight; count++ {
		callers.Add(1)
		go func() {
			defer callers.Done()
			latencies, err := repeat(next)
			mutex.Lock()
			defer mutex.Unlock()
			result.Latencies = append(result.Latencies, latencies...)
			if err != io.EOF {
				result.Error = err.Error()
			}
		}()
	}
	callers.Wait()
	result.Seconds = time.Since(started).Seconds()
	return result
}

// crowd calls and counts as benchmarks/harness/crowd_load.py does. Each client has one of calls.
func crowd(calls []call, callers int, perSecond, seconds, timeout float64) map[string]int64 {
	var begun, offered, done, refused, unknown int64
	var running sync.WaitGroup
	started := time.Now()
	now := func() float64 { return time.Since(started).Seconds() }
	countInSecondHalf := func(counter *int64) {
		if at := now(); seconds/2 <= at && at < seconds {
			atomic.AddInt64(counter, 1)
		}
	}
	caller := func(next call) {
		defer running.Done()
		for again := true; again; again = perSecond == 0 && now() < seconds {
			atomic.AddInt64(&begun, 1)
			countInSecondHalf(&offered)
			within, cancel := context.WithTimeout(context.Background(), time.Duration(timeout*1e9))
			err := next(within)
			cancel()
			if err == nil {
				countInSecondHalf(&done)
			} else if strings.Contains(err.Error(), "too many requests") {
				atomic.AddInt64(&refused, 1)
			} else {
				atomic.AddInt64(&unknown, 1)
			}
		}
	}
	if perSecond == 0 {
		for at := 0; at < callers; at++ {
			running.Add(1)
			go caller(calls[at%len(calls)])
		}
	} else {
		for due := 0.0; due < seconds; due += rand.ExpFloat64() / perSecond {
			time.Sleep(time.Duration((due - now()) * 1e9))
			due = math.Max(due, now()-lateSecondsMax)
			running.Add(1)
			go caller(calls[rand.Intn(len(calls))])
		}
	}
	running.Wait()
	return map[string]int64{
		"begun": begun, "offered": offered, "done": done, "not_done": refused, "unknown": unknown,
	}
}

// repeat is one caller. It returns the latencies in seconds, and the error that ended it.
func repeat(next call) (latencies []float64, err error) {
	for {
		begun := time.Now()
		within, cancel := context.WithTimeout(context.Background(), requestTimeout)
		err = next(within)
		cancel()
		if err != nil {
			return latencies, err
		}
		latencies = append(latencies, time.Since(begun).Seconds())
	}
}
