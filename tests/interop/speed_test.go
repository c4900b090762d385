//go:build interop && compare

package interop_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/zeoraid/raidstorage"
)

// These tests compare our server with Python's and print ratios, without asserting anything about
// them. Run them alone on a quiet machine:
//
//	go test -tags interop,compare -run Speed -v ./tests/interop
//
// They also print upper bounds: what the machine allows for the same amount of work.

// measured is a line of `zeoraid bench -json`.
type measured struct {
	Work        string  `json:"work"`
	Connections int     `json:"connections"`
	InFlight    int     `json:"in_flight"`
	Objects     int     `json:"objects_per_commit"`
	PerSecond   float64 `json:"per_second"`
	P50         float64 `json:"p50_us"`
	P99         float64 `json:"p99_us"`
	CPU         float64 `json:"cpu_us"`
	OwnCPU      float64 `json:"own_cpu_us"`
	Peer        float64 `json:"peer_per_second"`
	PeerP50     float64 `json:"peer_p50_us"`
	PeerP99     float64 `json:"peer_p99_us"`
	PeerCPU     float64 `json:"peer_cpu_us"`
	Ratio       float64 `json:"ratio"`
}

func (m measured) what() string {
	if m.Objects > 0 {
		return fmt.Sprintf("%s of %d, %d clients", m.Work, m.Objects, m.Connections)
	}
	return fmt.Sprintf("%s, %d x %d", m.Work, m.Connections, m.InFlight)
}

const speedTime, speedRounds = "500ms", "5"

// benchmark runs `zeoraid bench` with flags and addresses. It may be called on any goroutine.
func benchmark(ctx context.Context, program string, args ...string) ([]measured, error) {
	cmd := exec.CommandContext(ctx, program, append([]string{"bench", "-json", "-time", speedTime, "-rounds", speedRounds}, args...)...)
	var out, said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &said
	if err := cmd.Run(); err != nil {
		return nil, fmt.Errorf("zeoraid bench: %w: %s", err, said.String())
	}
	var all []measured
	for d := json.NewDecoder(&out); d.More(); {
		var m measured
		if err := d.Decode(&m); err != nil {
			return nil, err
		}
		all = append(all, m)
	}
	return all, nil
}

func speedContext(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func startRunzeos(ctx context.Context, t *testing.T, n int) []*runzeo {
	t.Helper()
	var all []*runzeo
	for i := range n {
		s := newRunzeo(t, filepath.Join(t.TempDir(), fmt.Sprint(i)))
		s.start(ctx, t)
		all = append(all, s)
	}
	return all
}

// TestSpeedOnTwoFiles compares a mirror of two files with a Python server with one file, at
// realistic numbers of clients.
func TestSpeedOnTwoFiles(t *testing.T) {
	ctx := speedContext(t)
	program := build(ctx, t)
	peer := startRunzeos(ctx, t, 1)[0]
	allowFiles(t, peer.process)
	raid := serveProgram(ctx, t, program, "-data", t.TempDir(), "-listen", freeAddress(t), "-admin", freeAddress(t))
	servers := []string{raid.zeo, peer.address, "-pid", fmt.Sprint(raid.Pid()), "-peer-pid", fmt.Sprint(peer.process.Pid())}
	for _, flags := range [][]string{
		{"-work", "load", "-clients", "1,100,1000"},
		{"-work", "commit", "-clients", "1,8,32,100,300"},
		{"-work", "mix", "-clients", "8,100"},
		{"-work", "commit", "-clients", "8", "-idle", "300"},
		nil,
	} {
		all, err := benchmark(ctx, program, slices.Concat(flags, servers)...)
		if err != nil {
			t.Fatal(err)
		}
		t.Logf("%q", flags)
		for _, m := range all {
			t.Logf("%-24s %7.0f/s, runzeo %6.0f/s, ratio %5.2f; ms: %7.2f to %7.2f, runzeo %7.2f to %7.2f; CPU us: %5.0f, runzeo %5.0f, the clients' %5.0f",
				m.what(), m.PerSecond, m.Peer, m.Ratio, m.P50/1e3, m.P99/1e3, m.PeerP50/1e3, m.PeerP99/1e3, m.CPU, m.PeerCPU, m.OwnCPU)
		}
	}
}

// allowFiles raises the file descriptor limit of p, so that it can serve a thousand clients. Our
// server raises its own limit.
func allowFiles(t *testing.T, p *process) {
	t.Helper()
	var limit unix.Rlimit
	err := unix.Prlimit(p.Pid(), unix.RLIMIT_NOFILE, nil, &limit)
	if err == nil {
		limit.Cur = limit.Max
		err = unix.Prlimit(p.Pid(), unix.RLIMIT_NOFILE, &limit, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestSpeedBounds measures upper bounds, using servers that do at most the work of a mirror of two
// files.
func TestSpeedBounds(t *testing.T) {
	ctx := speedContext(t)
	program := build(ctx, t)
	for syncs := 1; syncs <= 2; syncs++ {
		t.Logf("appends to two files at once, each with %d syncs, one after the other, and nothing else: %.0f/s", syncs, appendsToTwoFiles(t, syncs))
	}
	dir := t.TempDir()
	for _, bound := range []struct{ name, section string }{
		// A mirror of two files cannot be faster than the same server with a single file.
		{"one file", fmt.Sprintf("<filestorage 1>\n path %s/Data.fs\n blob-dir %s/blobs\n</filestorage>\n", dir, dir)},
		// Without files and fsync, only the protocol and the load generator's CPU use remain.
		{"in memory", "<mappingstorage 1/>\n"},
	} {
		logBound(t, bound.name, over(ctx, t, program, bound.section))
	}
	// This is the largest possible speedup over Python, with the clients on the same machine.
	peer := startRunzeos(ctx, t, 1)[0]
	allowFiles(t, peer.process)
	for _, flags := range [][]string{{"-work", "load", "-clients", "1,8,100,1000"}, {"-work", "commit", "-clients", "1,8,100,300"}} {
		all, err := benchmark(ctx, program, slices.Concat(flags, []string{answerOnly(ctx, t), peer.address})...)
		if err != nil {
			t.Fatal(err)
		}
		logBound(t, "a server that only answers", all)
	}
}

func logBound(t *testing.T, name string, all []measured) {
	t.Helper()
	for _, m := range all {
		line := fmt.Sprintf("%s: %-24s %8.0f/s", name, m.what(), m.PerSecond)
		if m.Peer > 0 {
			line += fmt.Sprintf(", runzeo %8.0f/s, ratio %5.2f", m.Peer, m.Ratio)
		}
		t.Log(line)
	}
}

// over measures the server with the storage that a configuration section describes.
func over(ctx context.Context, t *testing.T, program, section string) []measured {
	t.Helper()
	conf := filepath.Join(t.TempDir(), "zeo.conf")
	text := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n%s", freeAddress(t), section)
	if err := os.WriteFile(conf, []byte(text), 0o666); err != nil {
		t.Fatal(err)
	}
	raid := serveProgram(ctx, t, program, "-config", conf, "-admin", freeAddress(t))
	all, err := benchmark(ctx, program, raid.zeo)
	if err != nil {
		t.Fatal(err)
	}
	raid.stop(ctx, t)
	return all
}

// appendsToTwoFiles returns how many times per second two files can be appended to and synced
// concurrently. If syncs is 2, one byte is then overwritten and synced again. This is the minimum
// I/O of a commit.
func appendsToTwoFiles(t *testing.T, syncs int) float64 {
	t.Helper()
	dir, data := t.TempDir(), make([]byte, 300)
	commit := func(f *os.File, end int64) error {
		_, err := f.WriteAt(data, end)
		err = errors.Join(err, syscall.Fdatasync(int(f.Fd())))
		if syncs == 1 {
			return err
		}
		_, status := f.WriteAt([]byte{' '}, end+16)
		return errors.Join(err, status, syscall.Fdatasync(int(f.Fd())))
	}
	var files [2]*os.File
	for i := range files {
		f, err := os.Create(filepath.Join(dir, fmt.Sprint(i)))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		files[i] = f
	}
	began, n := time.Now(), 0
	for ; time.Since(began) < 2*time.Second; n++ {
		var errs [2]error
		var wg sync.WaitGroup
		for i, f := range files {
			wg.Go(func() { errs[i] = commit(f, int64(n*len(data))) })
		}
		wg.Wait()
		if err := errors.Join(errs[:]...); err != nil {
			t.Fatal(err)
		}
	}
	return float64(n) / time.Since(began).Seconds()
}

// TestSpeedInFrontOfTwoPythonServers compares a mirror of two Python servers, with and without a
// cache, with a third server that is used directly. It also measures two Python servers that are
// used directly and concurrently, each by its own clients. The mirror's servers both commit every
// transaction and share the loads, so its bounds are the slower server's commit rate and the sum of
// their load rates.
func TestSpeedInFrontOfTwoPythonServers(t *testing.T) {
	ctx := speedContext(t)
	program := build(ctx, t)
	servers := startRunzeos(ctx, t, 3)
	bound := bothAtOnce(ctx, t, program, startRunzeos(ctx, t, 2))
	for _, cache := range []string{"0", "256MB"} {
		conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<raidstorage 1>\n state-dir %s\n", freeAddress(t), t.TempDir())
		for i, s := range servers[:2] {
			conf += fmt.Sprintf(" <zeoclient %d>\n  server %s\n  storage 1\n  cache-size %s\n </zeoclient>\n", i+1, s.address, cache)
		}
		raid := startRaid(ctx, t, conf+"</raidstorage>\n")
		raid.expect(ctx, t, 0, raidstorage.Optimal.String(), "status")
		all, err := benchmark(ctx, program, raid.zeo, servers[2].address)
		if err != nil {
			t.Fatal(err)
		}
		for i, m := range all {
			limit := fmt.Sprintf("bound %5.2f", bound[i])
			if cache != "0" && m.Objects == 0 {
				limit = "cached"
			}
			t.Logf("cache %-5s %-28s %8.0f/s, runzeo %8.0f/s, ratio %5.2f, %s", cache, m.what(), m.PerSecond, m.Peer, m.Ratio, limit)
		}
		raid.stop(ctx, t)
	}
}

// bothAtOnce returns the throughput of two concurrent servers, as ratios to that of one server
// alone.
func bothAtOnce(ctx context.Context, t *testing.T, program string, servers []*runzeo) []float64 {
	t.Helper()
	alone, err := benchmark(ctx, program, servers[0].address)
	if err != nil {
		t.Fatal(err)
	}
	var results [2][]measured
	var errs [2]error
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { results[i], errs[i] = benchmark(ctx, program, s.address) })
	}
	wg.Wait()
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	var ratios []float64
	for i, m := range alone {
		a, b := results[0][i].PerSecond, results[1][i].PerSecond
		both := a + b
		if m.Objects > 0 {
			both = min(a, b)
		}
		ratios = append(ratios, both/m.PerSecond)
		t.Logf("two runzeo at once: %-28s %8.0f/s and %8.0f/s, one alone %8.0f/s", m.what(), a, b, m.PerSecond)
	}
	return ratios
}
