package loadgen

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"
)

// measure runs all clients concurrently for d.
func measure(ctx context.Context, target Target, clients []client, d time.Duration) (Result, error) {
	server, err := ProcessorTime(target.PID)
	if err != nil {
		return Result{}, err
	}
	own, _ := ProcessorTime(os.Getpid()) // 0 if unavailable
	start := time.Now()
	err = drive(ctx, clients, start.Add(d), start.Add(d+target.timeout()))
	now := time.Now()
	switch {
	case ctx.Err() != nil:
		return Result{}, ctx.Err()
	case errors.Is(err, os.ErrDeadlineExceeded): // summary decides whether the server is slow or hung
		for _, c := range clients {
			c.abandon(now)
		}
	case err != nil:
		return Result{}, fmt.Errorf("%s: %w", target.Address, err)
	}
	r, err := summary(clients, start, start.Add(d), now, target.timeout())
	if err != nil {
		return r, fmt.Errorf("%s: %w", target.Address, err)
	}
	if now, err := ProcessorTime(os.Getpid()); err == nil {
		r.OwnCPU = now - own
	}
	used, err := ProcessorTime(target.PID)
	if err != nil {
		return r, err
	}
	if r.ServerCPU = used - server; r.ServerCPU == 0 && target.PID != 0 {
		return r, fmt.Errorf("%s: process %d used no CPU time during the run, so it is not the server", target.Address, target.PID)
	}
	return r, nil
}

// summary totals the results of all clients from start to now. A server that has sent no reply for
// the whole timeout is reported as hung, unless its last reply came after end, when clients stop
// sending.
func summary(clients []client, start, end, now time.Time, patience time.Duration) (Result, error) {
	r := Result{Elapsed: now.Sub(start)}
	var all []time.Duration
	last := start
	for _, c := range clients {
		r.Operations += c.operations
		all = append(all, c.latencies...)
		if c.last.After(last) {
			last = c.last
		}
	}
	if silent := now.Sub(last); silent >= patience && last.Before(end) || r.Operations == 0 {
		return r, fmt.Errorf("none of %d clients received a reply for %v", len(clients), silent.Round(time.Second))
	}
	slices.Sort(all)
	r.P50, r.P99 = all[len(all)/2], all[len(all)*99/100]
	return r, nil
}
