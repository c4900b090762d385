package running_test

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
	"github.com/zeoraid/raidstorage/internal/testkit/seeded"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// editedSite is a server whose file has its sections in another order whenever it is written.
type editedSite struct {
	*testing.T
	dir     string
	cluster bool
	random  *rand.Rand
}

func newEditedSite(t *testing.T, cluster bool) *editedSite {
	return &editedSite{t, t.TempDir(), cluster, rand.New(rand.NewPCG(seeded.Seed(t), 0))}
}

func (s *editedSite) must(err error) {
	s.Helper()
	testutil.Must(s, err)
}

func (s *editedSite) shuffled(sections ...string) string {
	s.random.Shuffle(len(sections), func(i, j int) { sections[i], sections[j] = sections[j], sections[i] })
	return strings.Join(sections, "")
}

func (s *editedSite) text(mirrors ...string) string {
	host, sections := "", []string{"<zeo>\naddress 127.0.0.1:0\n</zeo>\n", "<admin>\naddress 127.0.0.1:0\n</admin>\n",
		"<eventlog>\n" + s.shuffled("<logfile>\npath STDERR\n</logfile>\n", "<logfile>\npath STDOUT\n</logfile>\n") + "</eventlog>\n"}
	if s.cluster {
		hosts := s.shuffled("<host one>\naddress 127.0.0.1:1\n</host>\n", "<host two>\naddress 127.0.0.1:2\n</host>\n")
		host, sections = "host one", append(sections, "<cluster>\netcd http://127.0.0.1:3\n"+hosts+"</cluster>\n")
	}
	for _, name := range mirrors {
		parts := []string{fmt.Sprintf("<filestorage a>\npath %s/%s.fs\n%s\n</filestorage>\n", s.dir, name, host)}
		for i := 0; i < 2 && s.cluster; i++ {
			parts = append(parts, fmt.Sprintf("<backup b%d>\nurl %s-archives/%s%[1]d\n</backup>\n", i, s.dir, name))
		}
		sections = append(sections, "<raidstorage "+name+">\n"+s.shuffled(parts...)+"</raidstorage>\n")
	}
	return s.shuffled(sections...)
}

func (s *editedSite) load(text string) (*config.Config, error) {
	path := filepath.Join(s.dir, "zeoraid.conf")
	s.must(os.WriteFile(path, []byte(text), 0o600))
	return config.Load(path, configtest.Env(map[string]string{"HOST": "one"}))
}

func (s *editedSite) with(mirrors ...string) *config.Config {
	s.Helper()
	c, err := s.load(s.text(mirrors...))
	s.must(err)
	return c
}

// start uses the state directories as a server does, and returns the server's own.
func (s *editedSite) start(mirrors ...string) string {
	c := s.with(mirrors...)
	if s.cluster {
		exporters, err := running.Export(s.Context(), c, c.StorageNames(), slog.New(slog.DiscardHandler))
		for _, e := range exporters {
			s.must(e.Close())
		}
		s.must(errors.Join(err, os.WriteFile(filepath.Join(c.HostStateDir(), "seen.json"), []byte("{}"), 0o600)))
	} else {
		o, err := running.Open(s.Context(), c, nil)
		s.must(err)
		s.must(o.Close())
	}
	return c.HostStateDir()
}

// wantInAnyOrder checks that shuffled files are equivalent, and have the server's state in dir.
func (s *editedSite) wantInAnyOrder(dir string, mirrors ...string) {
	s.Helper()
	first := s.with(mirrors...)
	for range 10 {
		c := s.with(mirrors...)
		if got := c.HostStateDir(); got != dir {
			s.Fatalf("the server's state is in %s, want %s", got, dir)
		}
		if d := config.Diff(first, c); !configtest.IsEmpty(d) || s.cluster && !maps.Equal(first.Shared(), c.Shared()) {
			s.Fatalf("another order of sections is a change: %+v", d)
		}
	}
}

// advice returns the end of the error with which a file is refused.
func (s *editedSite) advice(text, after string) string {
	s.Helper()
	_, err := s.load(text)
	_, advice, ok := strings.Cut(fmt.Sprint(err), after)
	if !ok {
		s.Fatalf("Load returned %v, want an error with %q", err, after)
	}
	return advice
}

func TestShufflingAndAddingSectionsKeepsTheServersState(t *testing.T) {
	t.Parallel()
	for _, cluster := range []bool{false, true} {
		s, mirrors := newEditedSite(t, cluster), []string{"main"}
		dir := s.start(mirrors...)
		for _, added := range []string{"shop", "catalog"} {
			mirrors = append(mirrors, added)
			s.wantInAnyOrder(dir, mirrors...)
			s.start(mirrors...)
		}
		s.must(os.RemoveAll(dir)) // a running server still looks there
		s.wantInAnyOrder(dir, mirrors...)
	}
}

func TestStateOfAnOlderVersionIsFoundInAnyOrder(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"etcd", "seen.json", "mirrors.json", "decision.json"} {
		s := newEditedSite(t, slices.Contains([]string{"etcd", "seen.json"}, name))
		dir := filepath.Join(s.dir, "main-state")
		s.must(errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(filepath.Join(dir, name), nil, 0o600)))
		s.wantInAnyOrder(dir, "catalog", "main", "shop")
	}
}

func TestRenamingAMirrorDoesNotAbandonItsRecord(t *testing.T) {
	t.Parallel()
	for _, cluster := range []bool{false, true} {
		s := newEditedSite(t, cluster)
		dir, key := s.start("main"), ""
		renamed := func() string {
			return strings.Replace(s.text("main"), "<raidstorage main>", "<raidstorage site>\n"+key, 1)
		}
		if cluster {
			s.advice(renamed(), "keep the name")
			key = "state-dir " + dir
			s.must(os.Remove(strings.TrimSuffix(s.advice(renamed(), "and delete "), " on each")))
		} else {
			key = s.advice(renamed(), "set: ")
		}
		if c, err := s.load(renamed()); err != nil || c.HostStateDir() != dir {
			t.Errorf("after following the advice: %v", err)
		}
	}
}

// The record of a standalone server would keep the host from starting again.
func TestRefusedStandaloneStartOfAHostOpensNoMirror(t *testing.T) {
	t.Parallel()
	s := newEditedSite(t, true)
	s.start("main", "shop")
	s.cluster = false
	for range 5 {
		c := s.with("main", "shop")
		if _, err := running.Open(t.Context(), c, nil); !isInvalid(err) || running.Alone(c) != nil {
			t.Fatalf("Open returned %v, and has left %d records", err, len(running.Alone(c)))
		}
	}
}
