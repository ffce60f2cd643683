// Command river is the peer in perf.load.tasks.postgres_cost: a no-op job on River, with its worker and producers.
//
// usage: river tuned|default install|work|MODE [AMOUNT]
//
// The producers' modes and the environment variables are those of perf.load.tasks.noop.with_timestamps.
package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const (
	steadyInterval = 5 * time.Millisecond
	warmupJobs     = 20
	warmupPause    = 15 * time.Millisecond
	fillBatch      = 1000
)

type client = river.Client[pgx.Tx]

type noopArgs struct {
	// Sent is when the enqueue call began, in Unix nanoseconds. It is 0 if the start is not timed.
	Sent int64 `json:"sent"`
}

func (noopArgs) Kind() string { return "noop" }

// noopWorker only records that a job has started.
type noopWorker struct {
	river.WorkerDefaults[noopArgs]
	delays  *os.File
	mutex   sync.Mutex
	started []byte // The shared counter file. The mutex protects it.
}

func (worker *noopWorker) Work(_ context.Context, job *river.Job[noopArgs]) error {
	if job.Args.Sent != 0 {
		must(fmt.Fprintln(worker.delays, time.Now().UnixNano()-job.Args.Sent))
	}
	worker.mutex.Lock()
	defer worker.mutex.Unlock()
	count := binary.NativeEndian.Uint64(worker.started)
	binary.NativeEndian.PutUint64(worker.started, count+1)
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// work runs jobs until the process receives SIGTERM.
func work(ctx context.Context, pool *pgxpool.Pool, config *river.Config, slots int) {
	path := os.Getenv("TASKS_RAN")
	counter := must(os.OpenFile(path, os.O_RDWR, 0))
	worker := &noopWorker{
		delays:  must(os.OpenFile(path+".delays", os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)),
		started: must(syscall.Mmap(int(counter.Fd()), 0, 8, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)),
	}
	config.Workers = river.NewWorkers()
	river.AddWorker(config.Workers, worker)
	config.Queues = map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: slots}}
	queue := must(river.NewClient(riverpgxv5.New(pool), config))
	check(queue.Start(ctx))

	stopping, cancel := signal.NotifyContext(ctx, syscall.SIGTERM)
	defer cancel()
	<-stopping.Done()
	check(queue.Stop(ctx))
}

// warmUp lets the connections open, and PostgreSQL plan their statements.
func warmUp(enqueue func()) {
	for range warmupJobs {
		enqueue()
		time.Sleep(warmupPause)
	}
	fmt.Println(warmupJobs)
}

// steady enqueues single jobs at a fixed rate, and returns their number.
func steady(ctx context.Context, queue *client, duration time.Duration) int {
	warmUp(func() { must(queue.Insert(ctx, noopArgs{}, nil)) })
	jobs := int(duration / steadyInterval)
	begin := time.Now()
	for number := range jobs {
		time.Sleep(time.Until(begin.Add(time.Duration(number) * steadyInterval)))
		must(queue.Insert(ctx, noopArgs{Sent: time.Now().UnixNano()}, nil))
	}
	return jobs
}

// transactional commits one job after another on one connection, and returns their number.
func transactional(ctx context.Context, queue *client, connection *pgxpool.Conn, duration time.Duration) int {
	defer connection.Release()
	commitJob := func() {
		transaction := must(connection.Begin(ctx))
		must(queue.InsertTx(ctx, transaction, noopArgs{}, nil))
		check(transaction.Commit(ctx))
	}
	warmUp(commitJob)
	jobs := 0
	for begin := time.Now(); time.Since(begin) < duration; jobs++ {
		commitJob()
	}
	return jobs
}

// fill enqueues jobs in bulk, and returns their number.
func fill(ctx context.Context, queue *client, jobs int) int {
	fmt.Println(0)
	all := slices.Repeat([]river.InsertManyParams{{Args: noopArgs{}}}, jobs)
	for batch := range slices.Chunk(all, fillBatch) {
		must(queue.InsertMany(ctx, batch))
	}
	return jobs
}

func produce(ctx context.Context, pool *pgxpool.Pool, config *river.Config, mode string, amount float64) int {
	queue := must(river.NewClient(riverpgxv5.New(pool), config))
	duration := time.Duration(amount * float64(time.Second))
	switch mode {
	case "steady":
		return steady(ctx, queue, duration)
	case "transactional":
		return transactional(ctx, queue, must(pool.Acquire(ctx)), duration)
	case "fill":
		return fill(ctx, queue, int(amount))
	}
	log.Fatalf("the mode must be install, work, steady, transactional or fill, not %q", mode)
	return 0
}

func main() {
	ctx := context.Background()
	pool := must(pgxpool.New(ctx, os.Getenv("TASKS_DATABASE")))
	defer pool.Close()

	config := &river.Config{Logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))}
	slots := 100 // River has no default for this. Its guide starts with 100.
	if os.Args[1] == "tuned" {
		config.FetchCooldown = 2 * time.Millisecond
		config.FetchPollInterval = 20 * time.Millisecond
		slots = 2000
	}

	switch mode := os.Args[2]; mode {
	case "install":
		migrator := must(rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: config.Logger}))
		must(migrator.Migrate(ctx, rivermigrate.DirectionUp, nil))
	case "work":
		work(ctx, pool, config, slots)
	default:
		fmt.Println(produce(ctx, pool, config, mode, must(strconv.ParseFloat(os.Args[3], 64))))
	}
}
