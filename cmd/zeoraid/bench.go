package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/reports/loadgen"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

type benchFlags struct {
	objects, bytes *int
	time           *time.Duration
	rounds, idle   *int
	clients, work  *string
	pids           [2]*int // of the server and of its peer
	json           *bool
}

func newBenchFlags(set *flag.FlagSet) benchFlags {
	return benchFlags{
		objects: set.Int("objects", 2500, "number of objects to load from"),
		bytes:   set.Int("bytes", 200, "record size in bytes, up to 300"),
		time:    set.Duration("time", 2*time.Second, "duration of each workload, per server and round"),
		rounds:  set.Int("rounds", 3, "number of rounds per workload; the median is reported"),
		idle:    set.Int("idle", 0, "number of additional clients that stay connected but idle"),
		clients: set.String("clients", "", "client counts, such as 1,8,100,1000; each workload of -work runs with each count"),
		work:    set.String("work", "", "workloads for -clients: load, commit (one object), mix (20 loads, then a commit) (default load,commit,mix)"),
		pids: [2]*int{
			set.Int("pid", 0, "process id of a local server; reports its CPU time per operation"),
			set.Int("peer-pid", 0, "like -pid, for PEER"),
		},
		json: set.Bool("json", false, "print one JSON object per line"),
	}
}

// Kinds of workloads.
const (
	benchLoad   = "load"
	benchCommit = "commit"
	benchMix    = "mix"
)

const (
	// loadsPerCommit approximates the ratio of a typical site.
	loadsPerCommit = 20
	// maxClients exceeds what any server accepts, and one machine can still simulate that many.
	maxClients = 10000
)

// workloads validates the flags and returns the workloads to measure.
func (f benchFlags) workloads() ([]loadgen.Work, error) {
	if *f.objects < 1 || *f.bytes < 1 || *f.time <= 0 || *f.rounds < 1 {
		return nil, errors.New("-objects, -bytes, -time and -rounds must be positive")
	}
	if *f.idle < 0 || *f.idle > maxClients {
		return nil, fmt.Errorf("-idle must be 0 to %d", maxClients)
	}
	if *f.clients == "" {
		if *f.work != "" {
			return nil, errors.New("-work needs -clients, such as -clients 1,8,100")
		}
		return defaultWorkloads(*f.bytes, *f.time), nil
	}
	var clients []int
	for word := range strings.SplitSeq(*f.clients, ",") {
		n, err := strconv.Atoi(strings.TrimSpace(word))
		if err != nil || n < 1 || n > maxClients {
			return nil, fmt.Errorf("-clients %s: expected numbers from 1 to %d, such as 1,8,100", *f.clients, maxClients)
		}
		clients = append(clients, n)
	}
	kinds := []string{benchLoad, benchCommit, benchMix}
	if *f.work != "" {
		kinds = strings.Split(*f.work, ",")
	}
	var works []loadgen.Work
	for _, kind := range kinds {
		work := loadgen.Work{InFlight: 1, RecordBytes: *f.bytes, Duration: *f.time}
		switch strings.TrimSpace(kind) {
		case benchLoad:
		case benchCommit:
			work.Writes = 1
		case benchMix:
			work.Writes, work.Loads = 1, loadsPerCommit
		default:
			return nil, fmt.Errorf("-work %s: expected %s, %s or %s", *f.work, benchLoad, benchCommit, benchMix)
		}
		for _, work.Connections = range clients {
			works = append(works, work)
		}
	}
	return works, nil
}

// defaultWorkloads returns the workloads for a run without -clients.
func defaultWorkloads(bytes int, d time.Duration) []loadgen.Work {
	works := []loadgen.Work{
		{Connections: 1, InFlight: 1},
		{Connections: 8, InFlight: 1},
		{Connections: 8, InFlight: 16},
		{Connections: 1, InFlight: 1, Writes: 1},
		{Connections: 8, InFlight: 1, Writes: 1},
		{Connections: 1, InFlight: 1, Writes: 100},
	}
	for i := range works {
		works[i].RecordBytes, works[i].Duration = bytes, d
	}
	return works
}

func (e env) bench(ctx context.Context, args []string) int {
	set := e.newFlagSet("zeoraid bench", "ADDRESS [PEER]", "Measures load and commit performance of the ZEO server at ADDRESS, without a client\n"+
		"cache. With PEER, it alternates between the two servers and prints the ratios.\n\n"+
		"Existing objects are not modified. The benchmark adds up to about 100 MB of unreferenced\n"+
		"objects, which a pack with garbage collection removes. Do not run it against a\n"+
		"production server: it slows other clients down, and can use up the server's connection\n"+
		"limit.")
	flags := newBenchFlags(set)
	var opts location.Options
	set.StringVar(&opts.Storage, "storage", "1", "name of the storage")
	source := e.newSourceFlags(set, &opts)
	addresses, status, ok := source.parse(args, 1, 2)
	if !ok {
		return status
	}
	works, err := flags.workloads()
	for _, pid := range flags.pids {
		if err == nil {
			_, err = loadgen.ProcessorTime(*pid)
		}
	}
	if err == nil && *flags.pids[1] != 0 && len(addresses) == 1 {
		err = errors.New("-peer-pid needs PEER, the address of the other server")
	}
	if err != nil {
		e.printFailure(set.Name(), *flags.json, err, "")
		return exitUnknown
	}
	storages := []string{opts.Storage, opts.Storage}
	if source.config != "" {
		served, ok := source.locate(ctx, "")
		if !ok {
			return exitUnknown
		}
		addresses[0], storages[0] = served.Target, served.Storage
	}
	var targets []benchTarget
	for i, address := range addresses {
		if _, err := strconv.ParseUint(address, 10, 16); err == nil {
			address = net.JoinHostPort("127.0.0.1", address)
		}
		t := loadgen.Target{Address: address, Storage: storages[i], PID: *flags.pids[i]}
		loaded, err := loadgen.Populate(ctx, t, *flags.objects, *flags.bytes)
		if err != nil {
			const hint = "ADDRESS is the server's ZEO address as HOST:PORT, such as 127.0.0.1:8100; " +
				"-storage is the storage name that clients use"
			e.printFailure(set.Name(), *flags.json, err, hint)
			return exitUnknown
		}
		targets = append(targets, benchTarget{t, loaded})
	}
	if err := e.benchAll(ctx, flags, targets, works); err != nil {
		var hint string
		var silent *loadgen.SilentError
		switch {
		case errors.Is(err, syscall.EMFILE):
			hint = fmt.Sprintf("each client needs a file descriptor; raise this shell's limit as root: ulimit -n %d", 2*maxClients)
		case errors.As(err, &silent):
			hint = fmt.Sprintf("the server needs a file descriptor for each client; raise its limit before starting it: ulimit -n %d",
				2*maxClients)
		}
		e.printFailure(set.Name(), *flags.json, err, hint)
		return exitUnknown
	}
	return exitClean
}

// benchTarget is a server with objects to load.
type benchTarget struct {
	loadgen.Target
	objects *loadgen.Objects
}

// benchAll runs the workloads, and prints each row as soon as it is measured.
func (e env) benchAll(ctx context.Context, flags benchFlags, targets []benchTarget, works []loadgen.Work) (err error) {
	for _, t := range targets {
		idle, connected, failed := loadgen.Listen(ctx, t.Target, *flags.idle)
		if failed != nil {
			return failed
		}
		defer func() {
			if failed := idle.Close(); failed != nil {
				err = failed // this is what has cancelled the workload
			}
		}()
		ctx = connected
	}
	show := e.benchLine // the released format
	switch {
	case *flags.json:
		show = func(row benchRow) { e.printJSON(row) }
	case *flags.clients != "" || *flags.idle > 0 || *flags.pids[0] != 0 || *flags.pids[1] != 0:
		show = e.benchTable(len(targets) > 1)
	}
	for _, work := range works {
		row, err := benchOne(ctx, targets, work, *flags.rounds)
		if err != nil {
			return err
		}
		row.Idle = *flags.idle
		show(row)
	}
	return nil
}

// benchOne runs one workload and keeps each target's median round. It alternates between the
// targets, so that background load on the machine affects them equally.
func benchOne(ctx context.Context, targets []benchTarget, work loadgen.Work, rounds int) (benchRow, error) {
	results := make([][]loadgen.Result, len(targets))
	for range rounds {
		for i, t := range targets {
			r, err := loadgen.Run(ctx, t.Target, t.objects, work)
			if err != nil {
				return benchRow{}, err
			}
			results[i] = append(results[i], r)
		}
	}
	var middle []loadgen.Result
	for _, all := range results {
		slices.SortFunc(all, func(a, b loadgen.Result) int { return cmp.Compare(a.PerSecond(), b.PerSecond()) })
		middle = append(middle, all[len(all)/2])
	}
	return newBenchRow(work, middle), nil
}

// benchRow is the result of one workload.
type benchRow struct {
	Work        string  `json:"work"`
	Connections int     `json:"connections"`
	InFlight    int     `json:"in_flight"`
	Objects     int     `json:"objects_per_commit,omitempty"`
	Loads       int     `json:"loads_per_commit,omitempty"`
	Idle        int     `json:"idle_connections,omitempty"`
	PerSecond   float64 `json:"per_second"`
	P50Micros   float64 `json:"p50_us"`
	P99Micros   float64 `json:"p99_us"`
	// CPU time per operation, of the server and of this process.
	CPUMicros    float64 `json:"cpu_us,omitempty"`
	OwnCPUMicros float64 `json:"own_cpu_us,omitempty"`
	// Results of the peer server in the same run.
	PeerPerSecond float64 `json:"peer_per_second,omitempty"`
	PeerP50Micros float64 `json:"peer_p50_us,omitempty"`
	PeerP99Micros float64 `json:"peer_p99_us,omitempty"`
	PeerCPUMicros float64 `json:"peer_cpu_us,omitempty"`
	Ratio         float64 `json:"ratio,omitempty"`
}

// newBenchRow converts the results of the server and, if present, of its peer.
func newBenchRow(work loadgen.Work, results []loadgen.Result) benchRow {
	micros := func(d time.Duration) float64 { return float64(d.Nanoseconds()) / 1000 }
	each := func(r loadgen.Result, d time.Duration) float64 { return micros(d) / float64(r.Operations) }
	r := results[0]
	row := benchRow{
		Work: benchLoad, Connections: work.Connections, InFlight: work.InFlight, Objects: work.Writes, Loads: work.Loads,
		PerSecond: r.PerSecond(), P50Micros: micros(r.P50), P99Micros: micros(r.P99),
		CPUMicros: each(r, r.ServerCPU), OwnCPUMicros: each(r, r.OwnCPU),
	}
	switch {
	case work.Loads > 0:
		row.Work = benchMix
	case work.Writes > 0:
		row.Work = benchCommit
	}
	for _, peer := range results[1:] {
		row.PeerPerSecond, row.PeerP50Micros, row.PeerP99Micros = peer.PerSecond(), micros(peer.P50), micros(peer.P99)
		row.PeerCPUMicros = each(peer, peer.ServerCPU)
		row.Ratio = row.PerSecond / row.PeerPerSecond
	}
	return row
}

// benchLine prints a row in the format without a table header.
func (e env) benchLine(row benchRow) {
	what := fmt.Sprintf("%s, %s, %d in flight", row.Work, plural(int64(row.Connections), "connection", "connections"), row.InFlight)
	if row.Objects > 0 {
		what = fmt.Sprintf("%s of %s, %s",
			row.Work, plural(int64(row.Objects), "object", "objects"), plural(int64(row.Connections), "client", "clients"))
	}
	fmt.Fprintf(e.stdout, "%-36s %9.0f/s  p50 %7.0f us  p99 %7.0f us", what, row.PerSecond, row.P50Micros, row.P99Micros)
	if row.Ratio > 0 {
		fmt.Fprintf(e.stdout, "   peer %9.0f/s  p50 %7.0f us   ratio %.2f", row.PeerPerSecond, row.PeerP50Micros, row.Ratio)
	}
	fmt.Fprintln(e.stdout)
}

// benchTable prints the table header and returns a function that prints a row.
func (e env) benchTable(peer bool) func(benchRow) {
	const columns = "%-12s %7s %9s %7s %7s %7s"
	line := func(cells, peers []any, ratio string) {
		fmt.Fprintf(e.stdout, columns, cells...)
		if peer {
			fmt.Fprintf(e.stdout, "  | %9s %7s %7s %7s  | %5s", append(peers, ratio)...)
		}
		fmt.Fprintln(e.stdout)
	}
	line([]any{"WORK", "CLIENTS", "A SECOND", "MEDIAN", "99%", "CPU"}, []any{"PEER", "MEDIAN", "99%", "CPU"}, "RATIO")
	return func(row benchRow) {
		what := row.Work
		if n := max(row.InFlight, row.Objects); n > 1 {
			what += fmt.Sprintf(" x %d", n)
		}
		line([]any{what, fmt.Sprint(row.Connections), fmt.Sprintf("%.0f", row.PerSecond), formatMicros(row.P50Micros), formatMicros(row.P99Micros), formatMicros(row.CPUMicros)},
			[]any{fmt.Sprintf("%.0f", row.PeerPerSecond), formatMicros(row.PeerP50Micros), formatMicros(row.PeerP99Micros), formatMicros(row.PeerCPUMicros)},
			fmt.Sprintf("%.2f", row.Ratio))
	}
}

// formatMicros formats a duration with about three digits. It returns "" for 0, which means
// unknown.
func formatMicros(micros float64) string {
	switch {
	case micros == 0:
		return ""
	case micros < 100:
		return fmt.Sprintf("%.1fus", micros)
	case micros < 1e3:
		return fmt.Sprintf("%.0fus", micros)
	case micros < 1e5:
		return fmt.Sprintf("%.1fms", micros/1e3)
	case micros < 1e6:
		return fmt.Sprintf("%.0fms", micros/1e3)
	}
	return fmt.Sprintf("%.1fs", micros/1e6)
}
