// This program does the jobs of `bench interfaces`; see bench/src/interfaces/job.rs. Its argument is
// leasehold or etcd.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"
	"slices"
	"time"
)

const ttl, minHold = 15 * time.Second, 2 * time.Second

type job struct {
	feature string
	steps   int
	value   []byte
}

// A task takes its steps, and returns their items.
type task func(ctx context.Context, job job, key string) int

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func secured() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must(os.ReadFile(os.Getenv("LEASEHOLD_CA"))))
	own := must(tls.LoadX509KeyPair(os.Getenv("LEASEHOLD_CERT"), os.Getenv("LEASEHOLD_CERT_KEY")))
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}
}

func main() {
	run, lacks := map[string]func() (task, []string){"leasehold": withLeasehold, "etcd": withEtcd}[os.Args[1]]()
	for {
		var j job
		var tasks, size int
		var key string
		if _, err := fmt.Scanln(&j.feature, &tasks, &j.steps, &size, &key); err != nil {
			return
		}
		if slices.Contains(lacks, j.feature) {
			fmt.Println()
			continue
		}
		j.value = make([]byte, size)
		ctx, cancel := context.WithCancel(context.Background())
		began, done, items := time.Now(), make(chan int), 0
		for number := range tasks {
			own := fmt.Sprint(key, "/", number)
			if slices.Contains([]string{"queue", "get"}, j.feature) {
				own = key
			}
			go func() { done <- run(ctx, j, own) }()
		}
		for range tasks {
			items += <-done
		}
		fmt.Println(time.Since(began).Nanoseconds(), items)
		cancel()
	}
}
