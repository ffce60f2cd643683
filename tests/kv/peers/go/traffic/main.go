// Command traffic sends steady traffic from a Redis Cluster client with default settings.
//
//	traffic go-redis|rueidis HOST:PORT...
//
// tests/kv/support/cluster_traffic.py describes what it does and prints.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
)

const (
	keys  = 1000
	pause = 10 * time.Millisecond
)

// connect returns a function that increments a key.
func connect(library string, addresses []string) func(key string) (int64, error) {
	ctx := context.Background()
	if library == "go-redis" {
		client := redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses})
		return func(key string) (int64, error) {
			return client.Incr(ctx, key).Result()
		}
	}
	client, err := rueidis.NewClient(rueidis.ClientOption{InitAddress: addresses})
	if err != nil {
		log.Fatal(err)
	}
	return func(key string) (int64, error) {
		return client.Do(ctx, client.B().Incr().Key(key).Build()).AsInt64()
	}
}

func main() {
	library := os.Args[1]
	increment := connect(library, os.Args[2:])
	inputClosed := make(chan struct{})
	go func() {
		io.Copy(io.Discard, os.Stdin)
		close(inputClosed)
	}()
	output := json.NewEncoder(os.Stdout)
	for count := 0; ; count++ {
		key := fmt.Sprintf("%s:%d", library, count%keys)
		began := time.Now()
		value, err := increment(key)
		line := map[string]any{"key": key, "seconds": time.Since(began).Seconds()}
		if err != nil {
			line["error"] = err.Error()
		} else {
			line["value"] = value
		}
		output.Encode(line)
		select {
		case <-inputClosed:
			return
		case <-time.After(pause):
		}
	}
}
