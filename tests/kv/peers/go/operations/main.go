// Command operations runs named operations through a Redis Cluster client with default settings.
//
//	operations go-redis|rueidis HOST:PORT...
//
// tests/kv/support/peer_clients.py describes what it reads and prints.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"sync"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

const (
	keys     = 100
	pageSize = 100
)

var ctx = context.Background()

type operation func() (int, error)

// writeKeys calls write on keys of many slots.
func writeKeys(write func(key string) error) (int, error) {
	for number := range keys {
		if err := write(fmt.Sprintf("written:%d", number)); err != nil {
			return 0, err
		}
	}
	return keys, nil
}

// A scan visits all primaries in parallel, and pauses after the first page of each.
type scan struct {
	// paused is closed when a first page has arrived, resumed by finish, and ended once err is set.
	paused  chan struct{}
	resumed chan struct{}
	ended   chan struct{}
	err     error
	// lock guards found.
	lock  sync.Mutex
	found map[string]bool
}

func beginScan(client *redis.ClusterClient) *scan {
	s := &scan{
		paused:  make(chan struct{}),
		resumed: make(chan struct{}),
		ended:   make(chan struct{}),
		found:   map[string]bool{},
	}
	announcePause := sync.OnceFunc(func() { close(s.paused) })
	go func() {
		defer close(s.ended)
		s.err = client.ForEachMaster(ctx, func(ctx context.Context, primary *redis.Client) error {
			iterator := primary.Scan(ctx, 0, "scanned:*", pageSize).Iterator()
			for iterator.Next(ctx) {
				s.lock.Lock()
				s.found[iterator.Val()] = true
				s.lock.Unlock()
				announcePause()
				<-s.resumed
			}
			return iterator.Err()
		})
	}()
	select {
	case <-s.paused:
	case <-s.ended:
	}
	return s
}

func (s *scan) finish() (int, error) {
	close(s.resumed)
	<-s.ended
	return len(s.found), s.err
}

func connectGoRedis(addresses []string) map[string]operation {
	client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
	var current *scan
	return map[string]operation{
		"write": func() (int, error) {
			return writeKeys(func(key string) error { return client.Incr(ctx, key).Err() })
		},
		"script": func() (int, error) {
			digest, err := client.ScriptLoad(ctx, "return redis.call('INCRBY', KEYS[1], '1')").Result()
			if err != nil {
				return 0, err
			}
			return writeKeys(func(key string) error { return client.EvalSha(ctx, digest, []string{key}).Err() })
		},
		"begin scan": func() (int, error) {
			current = beginScan(client)
			return 0, nil
		},
		"finish scan": func() (int, error) {
			return current.finish()
		},
	}
}

func connectRueidis(addresses []string) map[string]operation {
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: addresses})
	if err != nil {
		log.Fatal(err)
	}
	script := rueidis.NewLuaScript("return redis.call('INCR', KEYS[1])")
	return map[string]operation{
		"write": func() (int, error) {
			return writeKeys(func(key string) error {
				return client.Do(ctx, client.B().Incr().Key(key).Build()).Error()
			})
		},
		"publish": func() (int, error) {
			return writeKeys(func(channel string) error {
				return client.Do(ctx, client.B().Publish().Channel(channel).Message("hello").Build()).Error()
			})
		},
		"script": func() (int, error) {
			return writeKeys(func(key string) error {
				return script.ExecMulti(ctx, client, rueidis.LuaExec{Keys: []string{key}})[0].Error()
			})
		},
	}
}

func main() {
	connect := connectRueidis
	if os.Args[1] == "go-redis" {
		connect = connectGoRedis
	}
	operations := connect(os.Args[2:])
	output := json.NewEncoder(os.Stdout)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if count, err := operations[input.Text()](); err != nil {
			output.Encode(err.Error())
		} else {
			output.Encode(count)
		}
	}
}
