//go:build long

package admin_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/hosts/cluster"
)

// A standby records the leader's sizes, and shows them when it leads after a restart.
func TestGrowthSurvivesARestartAndAFailover(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		dirs, start := map[string]string{"main": t.TempDir()}, time.Now()
		host := &fakeHost{status: cluster.Status{Role: cluster.StandsBy, Leader: cluster.Leader{Host: cluster.Host{Name: "one"}}}}
		standby := func() *rig {
			return newRig(t, func(cfg *admin.Config) {
				cfg.Mirrors, cfg.StateDirs, cfg.Cluster, cfg.Host = nil, dirs, host, "two"
				cfg.FetchStatus = func(context.Context, string) ([]byte, error) {
					size := 1e9 + 1e6*int64(time.Since(start)/time.Hour)
					return json.Marshal(admin.Status{Time: time.Now(), Cluster: &admin.Cluster{Role: string(cluster.Leads)},
						Mirrors: []admin.Mirror{{Name: "main", Backends: []admin.Backend{{State: "in sync", SizeBytes: size}}}}})
				}
			})
		}
		first := standby()
		time.Sleep(10*time.Hour + 30*time.Minute)
		if err := first.server.Shutdown(t.Context()); err != nil {
			t.Fatal(err)
		}
		second := standby()
		term, err := admin.New(admin.Config{Mirrors: map[string]*raidstorage.Mirror{"main": second.mirror}})
		if err != nil {
			t.Fatal(err)
		}
		defer term.Shutdown(context.Background())
		second.server.Lead(term)
		synctest.Wait()
		if page := second.page(); !strings.Contains(page, "10 MB in 10 h<") {
			file, _ := os.ReadFile(filepath.Join(dirs["main"], "growth.log"))
			t.Errorf("the file:\n%s\nthe page:\n%s", file, page)
		}
	})
}

func TestThePageShowsScheduledPacks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(cfg *admin.Config) { cfg.Schedulers = schedulePacks(t, cfg.Mirrors["main"]) })
		for range 3 {
			r.commit(r.mirror, record("shop\nCounter", 1000))
		}
		time.Sleep(28 * time.Hour) // from 2000-01-01 00:00 UTC
		page := r.page()
		for _, want := range []string{"daily 03:00 UTC, keeping 24 h<", `Next pack</dt><dd><time datetime="2000-01-03T03:00`, "</time>: the database shrank by ", "Packed on schedule: the database shrank by 2."} {
			if !strings.Contains(page, want) || strings.Contains(page, "Packed by a client") {
				t.Fatalf("the page lacks %q, or blames a client:\n%s", want, page)
			}
		}
	})
}
