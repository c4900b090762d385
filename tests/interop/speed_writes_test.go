//go:build interop && compare

package interop_test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"
)

const (
	writersTurn = 9 * time.Second
	editsOnly   = "edit"
	mixedWrites = "edit edit edit edit edit create create create upload upload"
)

// writeCounts is what a Plone process, or a group of them, has done.
type writeCounts struct {
	Seconds, Requests, Votes, Trips float64
	FailedRequests                  float64 `json:"failed_requests"`
	FailedVotes                     float64 `json:"failed_votes"`
	EarlyTrips                      float64 `json:"early_trips"`
	EarlyVotes                      float64 `json:"early_votes"`
	rate, bytes                     float64 // successful requests per second, and bytes from the server
}

// writerGroup is four Plone processes with a server and a copy of the site of their own.
type writerGroup struct {
	name    string
	request map[string]any // as in plone_writes.py
	link    *slowLink
	admin   string // of the server, if a proxy keeps the processes from counting its round trips
	loads   float64
	totals  []writeCounts // of each process
	rounds  []writeCounts
}

// TestSpeedOfPloneWrites lets four Plone processes write without pauses over a round trip of 1 ms.
// The groups of processes take turns, and keep their caches between rounds. It has the requirements
// of TestSpeedOfPlonePages.
func TestSpeedOfPloneWrites(t *testing.T) {
	rounds, err := strconv.Atoi(cmp.Or(os.Getenv("RAIDSTORAGE_ROUNDS"), "5"))
	if err != nil || rounds < 1 {
		t.Fatalf("RAIDSTORAGE_ROUNDS is not a positive number: %v", err)
	}
	t.Setenv("RAIDSTORAGE_PYTHON", interpreter(t, "RAIDSTORAGE_PLONE")) // runzeo needs Plone's classes to resolve conflicts
	b := newPloneBench(t, "plone_writes")
	edits, mixed := b.writerGroups(editsOnly), b.writerGroups(mixedWrites)
	b.plone = start(t, b.script("measure", b.instance))
	b.replies = json.NewDecoder(b.plone.stdout)
	groups := slices.Concat(edits, mixed)
	for _, g := range groups {
		b.takeTurn(g, 0) // starts the processes
	}
	for range rounds {
		for _, g := range groups {
			g.rounds = append(g.rounds, b.takeTurn(g, writersTurn))
		}
	}
	t.Logf("medians of %d rounds of %v, and their ratios to runzeo\n%s", rounds, writersTurn, writesReport(edits, mixed))
}

// writerGroups starts the servers for one workload. The first group is that of runzeo.
func (b *ploneBench) writerGroups(mix string) []*writerGroup {
	t := b.t
	group := func(name, client, server string) *writerGroup {
		link := newSlowLink(t, server, time.Millisecond)
		request := map[string]any{"client": client, "address": link.address, "blobs": t.TempDir(), "mix": mix}
		return &writerGroup{name: name, request: request, link: link}
	}
	mirror := func() (address, admin string) {
		address, admin = freeAddress(t), freeAddress(t)
		conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<admin>\n address %s\n</admin>\n<raidstorage 1>\n", address, admin)
		for _, name := range []string{"a", "b"} {
			conf += fmt.Sprintf(" <filestorage %s>\n  path %s\n  blob-dir %s\n </filestorage>\n", name, b.copyDatabase(t.TempDir()), t.TempDir())
		}
		startRaid(b.ctx, t, conf+" state-dir "+t.TempDir()+"\n</raidstorage>\n")
		return address, admin
	}
	peer := newRunzeo(t, t.TempDir())
	b.copyDatabase(peer.dir)
	peer.start(b.ctx, t)
	relStorage := group("RelStorage", "relstorage", b.startPostgres())
	relStorage.request["address"] = postgresDSN(relStorage.link.address)
	first, _ := mirror()
	second, _ := mirror()
	third, admin := mirror()
	proxied := group("ZEO's client, proxy", "zeo", third)
	proxy, address := startFailoverProxy(b.ctx, t, b.program, []string{proxied.link.address}, "-cache-size", "256MB")
	within(t, time.Minute, "the proxy", func() bool { return strings.Contains(proxy.output(), "serving clients") })
	proxied.request["address"], proxied.admin = address, admin
	return []*writerGroup{
		group("runzeo", "zeo", peer.address), relStorage, group("ZEO's client", "zeo", first), proxied, group("our client", "zeoraid", second),
	}
}

// takeTurn lets a group work, and returns what it has done in that time.
func (b *ploneBench) takeTurn(g *writerGroup, turn time.Duration) (sum writeCounts) {
	b.t.Helper()
	g.request["seconds"] = turn.Seconds()
	var totals []writeCounts
	if err := cmp.Or(json.NewEncoder(b.plone.stdin).Encode(g.request), b.replies.Decode(&totals)); err != nil {
		b.t.Fatalf("%s: %v: %s", g.name, err, b.plone.output())
	}
	for i, was := range g.totals {
		now := totals[i]
		requests, failed := now.Requests-was.Requests, now.FailedRequests-was.FailedRequests
		sum.Requests += requests
		sum.rate += (requests - failed) / (now.Seconds - was.Seconds)
		sum.Votes += now.Votes - was.Votes
		sum.FailedVotes += now.FailedVotes - was.FailedVotes
		sum.Trips += now.Trips - was.Trips
	}
	g.totals, sum.bytes = totals, float64(g.link.received.Swap(0))
	if g.admin != "" {
		loads := b.serverLoads(g.admin)
		sum.Trips, g.loads = loads-g.loads, loads
	}
	return sum
}

func (b *ploneBench) serverLoads(admin string) float64 {
	b.t.Helper()
	reply, err := (&http.Client{Timeout: time.Minute}).Get("http://" + admin + "/metrics")
	if err != nil {
		b.t.Fatal(err)
	}
	defer reply.Body.Close()
	metrics, err := io.ReadAll(reply.Body)
	found := regexp.MustCompile(`(?m)^zeoraid_zeo_loads_total\S* (\S+)`).FindSubmatch(metrics)
	if found == nil {
		b.t.Fatalf("the metrics count no loads: %v", err)
	}
	loads, err := strconv.ParseFloat(string(found[1]), 64)
	if err != nil {
		b.t.Fatal(err)
	}
	return loads
}

// writeMeasure computes one figure of a group.
type writeMeasure func(*writerGroup) float64

// perRound returns the measure that is the median of a figure of each round.
func perRound(figure func(writeCounts) float64) writeMeasure {
	return func(g *writerGroup) float64 {
		var values []float64
		for _, round := range g.rounds {
			values = append(values, figure(round))
		}
		return median(values)
	}
}

// overall returns the measure that divides two counts of all rounds and processes.
func overall(counts func(writeCounts) (part, whole float64)) writeMeasure {
	return func(g *writerGroup) float64 {
		var parts, wholes float64
		for _, total := range g.totals {
			part, whole := counts(total)
			parts, wholes = parts+part, wholes+whole
		}
		return parts / wholes
	}
}

func writesReport(edits, mixed []*writerGroup) string {
	var out strings.Builder
	table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	for _, g := range edits {
		fmt.Fprintf(table, "\t%s", g.name)
	}
	row := func(title string, groups []*writerGroup, measure writeMeasure, counted func(*writerGroup) bool) {
		fmt.Fprintf(table, "\t\n%s", title)
		for _, g := range groups {
			switch value, base := measure(g), measure(groups[0]); {
			case counted != nil && !counted(g):
				fmt.Fprint(table, "\t-")
			case base > 0:
				fmt.Fprintf(table, "\t%.2f (%.2f)", value, value/base)
			default:
				fmt.Fprintf(table, "\t%.2f", value)
			}
		}
	}
	zeo := func(g *writerGroup) bool { return g.request["client"] != "relstorage" }
	for _, w := range []struct {
		name   string
		groups []*writerGroup
	}{{"Edits", edits}, {"Mix", mixed}} {
		row(w.name+": successful requests per second", w.groups, perRound(func(c writeCounts) float64 { return c.rate }), nil)
		row("  failed votes per request", w.groups, perRound(func(c writeCounts) float64 { return c.FailedVotes / c.Requests }), nil)
		row("  % of all requests that fail", w.groups, overall(func(c writeCounts) (_, _ float64) { return 100 * c.FailedRequests, c.Requests }), nil)
		row("  load round trips per attempt", w.groups, perRound(func(c writeCounts) float64 { return c.Trips / c.Votes }), zeo)
		row("  the same in the first 100 requests", w.groups, overall(func(c writeCounts) (_, _ float64) { return c.EarlyTrips, c.EarlyVotes }),
			func(g *writerGroup) bool { return zeo(g) && g.admin == "" })
		row("  kB from the server per attempt", w.groups, perRound(func(c writeCounts) float64 { return c.bytes / 1e3 / c.Votes }), nil)
	}
	fmt.Fprint(table, "\t\n")
	table.Flush()
	return out.String()
}
