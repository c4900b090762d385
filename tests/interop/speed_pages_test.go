//go:build interop && compare

package interop_test

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"
)

// pageSetup is a way for Plone to reach its database.
type pageSetup struct {
	name    string
	client  string // as in plone_pages.py
	address string
	link    *slowLink // nil on the same machine
	proxied bool      // each sample goes through a new caching proxy
}

// pageSample is one measurement of a page.
type pageSample struct {
	Seconds, Loads float64
	bytes          float64 // sent by the server, if it is behind a slowLink
}

// ploneBench is a Plone site, and the process that measures it.
type ploneBench struct {
	t        *testing.T
	ctx      context.Context
	name     string // of the script in testdata
	instance string
	program  string
	plone    *process
	replies  *json.Decoder
	rows     []string
	samples  map[[2]string][]pageSample // by row and page
}

// TestSpeedOfPlonePages times Plone pages with empty caches, as after a deployment, on the same
// machine and over a round trip of 1 ms. It needs PostgreSQL's server programs, and
// RAIDSTORAGE_PLONE, a Python with .ci/requirements-plone.txt.
func TestSpeedOfPlonePages(t *testing.T) {
	// Read-ahead was tuned on the first list, and is judged on the second. No page may write.
	tuned := []string{
		"/Plone", "/Plone/f1", "/Plone/f2/page-7", "/Plone/@@search?SearchableText=common", "/Plone/sitemap",
		"/Plone/@search?b_size=100&fullobjects=1&portal_type=Document",
	}
	pages := []string{
		"/Plone/f7/page-31", "/Plone/f5/full_view", "/Plone/f4/page-2/@@sharing", "/Plone/@@overview-controlpanel",
		"/Plone/f8/@search?fullobjects=1&sort_on=sortable_title",
	}
	rounds, err := strconv.Atoi(cmp.Or(os.Getenv("RAIDSTORAGE_ROUNDS"), "3"))
	if err != nil {
		t.Fatal(err)
	}
	b := newPloneBench(t, "plone_pages")
	peer := newRunzeo(t, t.TempDir())
	b.copyDatabase(peer.dir)
	peer.start(b.ctx, t)
	peers := slices.Concat(
		[]pageSetup{{name: "in the process", client: "file", address: b.copyDatabase(t.TempDir())}},
		b.nearAndFar("RelStorage", "relstorage", b.startPostgres()),
		b.nearAndFar("runzeo", "zeo", peer.address),
	)
	address := freeAddress(t)
	conf := fmt.Sprintf("<zeo>\n address %s\n</zeo>\n<admin>\n address %s\n</admin>\n<raidstorage 1>\n", address, freeAddress(t))
	for _, name := range []string{"a", "b"} {
		conf += fmt.Sprintf(" <filestorage %s>\n  path %s\n </filestorage>\n", name, b.copyDatabase(t.TempDir()))
	}
	conf += " state-dir " + t.TempDir() + "\n</raidstorage>\n"
	peers = append(peers, b.nearAndFar("mirror", "zeo", address)...)
	readingAhead := b.nearAndFar("our client", "zeoraid", address)
	link := newSlowLink(t, address, time.Millisecond)
	readingAhead = append(readingAhead, pageSetup{"ZEO's client behind the proxy, 1 ms", "zeo", link.address, link, true})

	for range rounds {
		for _, setup := range readingAhead {
			for _, replay := range []bool{false, true} {
				if replay && setup.link != nil {
					continue
				}
				raid := startRaid(b.ctx, t, conf) // a new process has learned nothing
				b.measure(setup, "new server", replay, pages[:1])
				raid.stop(b.ctx, t)
				raid = startRaid(b.ctx, t, conf)
				for _, page := range tuned {
					b.sample(readingAhead[0], page, true)
				}
				b.measure(setup, "unseen", replay, pages)
				b.measure(setup, "seen", replay, pages)
				raid.stop(b.ctx, t)
			}
		}
		raid := startRaid(b.ctx, t, conf)
		for _, setup := range peers {
			b.measure(setup, "", false, pages)
			if setup.link == nil {
				b.measure(setup, "", true, pages)
			}
		}
		raid.stop(b.ctx, t)
	}
	b.report(pages)
}

// newPloneBench creates the site of a script, unless RAIDSTORAGE_SITES names a directory that has it
// from an earlier run.
func newPloneBench(t *testing.T, name string) *ploneBench {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Minute)
	t.Cleanup(cancel)
	b := &ploneBench{t: t, ctx: ctx, name: name, program: build(ctx, t), samples: make(map[[2]string][]pageSample)}
	b.instance = filepath.Join(cmp.Or(os.Getenv("RAIDSTORAGE_SITES"), t.TempDir()), name)
	complete := filepath.Join(b.instance, "complete")
	if _, err := os.Stat(complete); err != nil {
		b.run(exec.Command("rm", "-rf", b.instance))
		b.run(b.script("make", b.instance))
		b.run(exec.Command("touch", complete))
	}
	return b
}

func (b *ploneBench) script(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(b.ctx, interpreter(b.t, "RAIDSTORAGE_PLONE"), append([]string{"testdata/" + b.name + ".py"}, args...)...)
	cmd.Env = append(os.Environ(), "PYTHONPATH=../../python", "PYTHONDONTWRITEBYTECODE=1")
	return cmd
}

func (b *ploneBench) run(cmd *exec.Cmd) {
	b.t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		b.t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
}

// copyDatabase copies the site's Data.fs into dir, and returns the path of the copy.
func (b *ploneBench) copyDatabase(dir string) string {
	b.run(exec.Command("cp", filepath.Join(b.instance, "var", "Data.fs"), dir))
	return filepath.Join(dir, "Data.fs")
}

// startPostgres starts PostgreSQL with a copy of the site, and returns its address.
func (b *ploneBench) startPostgres() string {
	t := b.t
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin") // Debian keeps them off the PATH
	dir, err := os.MkdirTemp("", "postgres")               // another user cannot enter t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	var asUser []string
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		asUser = []string{"setpriv", "--reuid=nobody"}
		b.run(exec.Command("chown", "nobody", dir))
	}
	command := func(args ...string) *exec.Cmd {
		cmd := exec.CommandContext(b.ctx, "env", slices.Concat(asUser, args)...)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), "PATH="+strings.Join(append(found, os.Getenv("PATH")), ":"))
		return cmd
	}
	address := freeAddress(t)
	host, port, _ := net.SplitHostPort(address)
	b.run(command("initdb", "--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8", "--locale=C", "data"))
	server := start(t, command("postgres", "-D", "data", "-h", host, "-p", port, "-k", dir))
	go io.Copy(io.Discard, server.stdout)
	within(t, time.Minute, "PostgreSQL", func() bool { return command("pg_isready", "--dbname", postgresDSN(address)).Run() == nil })
	b.run(b.script("convert", b.instance, postgresDSN(address)))
	b.run(command("vacuumdb", "--analyze", "--dbname", postgresDSN(address)))
	return address
}

func postgresDSN(address string) string {
	host, port, _ := net.SplitHostPort(address)
	return fmt.Sprintf("host=%s port=%s user=postgres dbname=postgres", host, port)
}

// nearAndFar returns the setups for a server on the same machine, and 1 ms away.
func (b *ploneBench) nearAndFar(name, client, address string) []pageSetup {
	link := newSlowLink(b.t, address, time.Millisecond)
	return []pageSetup{{name, client, address, nil, false}, {name + ", 1 ms", client, link.address, link, false}}
}

// sample renders a page with empty caches, or only replays its loads.
func (b *ploneBench) sample(setup pageSetup, page string, replay bool) (s pageSample) {
	b.t.Helper()
	if b.plone == nil { // not earlier, because it locks the instance's database
		b.plone = start(b.t, b.script("measure", b.instance))
		b.replies = json.NewDecoder(b.plone.stdout)
	}
	if setup.client == "relstorage" {
		setup.address = postgresDSN(setup.address)
	}
	if setup.proxied {
		proxy, address := startFailoverProxy(b.ctx, b.t, b.program, []string{setup.address}, "-cache-size", "256MB")
		defer proxy.Cmd.Process.Kill()
		within(b.t, time.Minute, "the proxy", func() bool { return strings.Contains(proxy.output(), "serving clients") })
		setup.link.received.Store(0) // count only the page
		setup.address = address
	}
	request := map[string]any{"client": setup.client, "address": setup.address, "page": page, "replay": replay}
	if err := cmp.Or(json.NewEncoder(b.plone.stdin).Encode(request), b.replies.Decode(&s)); err != nil {
		b.t.Fatalf("%s from %s: %v: %s", page, setup.name, err, b.plone.output())
	}
	if setup.link != nil {
		s.bytes = float64(setup.link.received.Swap(0))
	}
	return s
}

// measure adds one sample of each page to a row of the report.
func (b *ploneBench) measure(setup pageSetup, state string, replay bool, pages []string) {
	b.t.Helper()
	row := strings.TrimSuffix(setup.name+", "+state, ", ")
	if replay {
		row = "loads only: " + row
	}
	if !slices.Contains(b.rows, row) {
		b.rows = append(b.rows, row)
	}
	for _, page := range pages {
		key := [2]string{row, page}
		b.samples[key] = append(b.samples[key], b.sample(setup, page, replay))
	}
}

// medianOf returns the medians of a row's samples of a page, or zeros if there are none.
func (b *ploneBench) medianOf(row, page string) pageSample {
	var seconds, loads, bytes []float64
	for _, s := range b.samples[[2]string{row, page}] {
		seconds, loads, bytes = append(seconds, s.Seconds), append(loads, s.Loads), append(bytes, s.bytes)
	}
	if len(seconds) == 0 {
		return pageSample{}
	}
	return pageSample{median(seconds), median(loads), median(bytes)}
}

func (b *ploneBench) report(pages []string) {
	var out strings.Builder
	for i, page := range pages {
		fmt.Fprintf(&out, "\n%d: %s, %.0f loads", i+1, page, b.medianOf("in the process", page).Loads)
	}
	table := tabwriter.NewWriter(&out, 0, 0, 2, ' ', 0)
	section := func(title string, include func(row string) bool, cell func(s pageSample, page string) string) {
		fmt.Fprintf(table, "\n\n%s", title)
		for _, row := range slices.Sorted(slices.Values(b.rows)) {
			if !include(row) {
				continue
			}
			fmt.Fprintf(table, "\n%s", row)
			for _, page := range pages {
				if s := b.medianOf(row, page); s.Loads > 0 {
					fmt.Fprintf(table, "\t%s", cell(s, page))
				}
			}
			fmt.Fprint(table, "\t")
		}
	}
	replayed := func(row string) bool { return strings.HasPrefix(row, "loads only") }
	section("Milliseconds per page, and the ratio to the database in the process", func(row string) bool { return !replayed(row) },
		func(s pageSample, page string) string {
			return fmt.Sprintf("%5.0f %5.2f", s.Seconds*1e3, s.Seconds/b.medianOf("in the process", page).Seconds)
		})
	section("Microseconds per load, and the ratio to RelStorage", replayed, func(s pageSample, page string) string {
		return fmt.Sprintf("%5.0f %5.2f", s.Seconds/s.Loads*1e6, s.Seconds/b.medianOf("loads only: RelStorage", page).Seconds)
	})
	section("Kilobytes sent, and the ratio to a client without read-ahead", func(row string) bool { return strings.Contains(row, "1 ms") },
		func(s pageSample, page string) string {
			return fmt.Sprintf("%5.0f %5.2f", s.bytes/1e3, s.bytes/b.medianOf("mirror, 1 ms", page).bytes)
		})
	table.Flush()
	b.t.Log(out.String())
}
