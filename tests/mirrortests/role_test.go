package mirrortests

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/internal/testkit/mirrorfixture"
)

const (
	full  = raidstorage.RoleFull
	async = raidstorage.RoleAsync
	spare = raidstorage.RoleSpare
)

// wantRole checks a backend's configured and actual roles, in the status and in the record.
func (w *world) wantRole(m *raidstorage.Mirror, name string, configured, actual raidstorage.Role) {
	w.T.Helper()
	b := status(w.T, m, name)
	if b.Configured != configured || b.Role != actual {
		w.T.Errorf("%s is %v and configured as %v, want %v and %v", name, b.Role, b.Configured, actual, configured)
	}
	r := w.Record()
	if got := r.Roles[name]; got.Configured != configured || got.Actual != actual {
		w.T.Errorf("by the record %s is %+v, want %v, and %v", name, got, configured, actual)
	}
	for _, in := range r.InSync {
		if r.Roles[in].Actual != full {
			w.T.Errorf("in sync is %s, which is %v", in, r.Roles[in].Actual)
		}
	}
}

func TestQuorumsCountFullBackendsOnly(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		roles  string // a letter per backend: full, async or spare
		quorum int
		want   string // part of the error, or "" for none
	}{
		{roles: "f", quorum: 1},
		{roles: "fa", quorum: 1},
		{roles: "ffaaass", quorum: 1},
		{roles: "fffa", quorum: 2},
		{roles: "ffffas", quorum: 3},
		{roles: "a", want: "no backend has the role full"},
		{roles: "as", want: "no backend has the role full"},
	} {
		scenarioIn(t, len(c.roles), func(t *testing.T, w *world) {
			for i, r := range c.roles {
				w.Config.Backends[i].Role = map[rune]raidstorage.Role{'f': full, 'a': async, 's': spare}[r]
			}
			if c.want != "" {
				_, err := raidstorage.Open(t.Context(), w.Config)
				if e := mirrorfixture.WantErr[*raidstorage.InvalidError](t, "Open", err); !strings.Contains(e.Reason, c.want) {
					t.Errorf("%s: %v", c.roles, err)
				}
				return
			}
			m := w.Start()
			if got := m.Settings().WriteQuorum; got != c.quorum {
				t.Errorf("%s: the default quorum is %d, want %d", c.roles, got, c.quorum)
			}
			w.MustCommit(m, 1, "x")
			m.Close()
			w.Config.WriteQuorum = strings.Count(c.roles, "f") + 1
			_, err := raidstorage.Open(t.Context(), w.Config)
			mirrorfixture.WantErr[*raidstorage.InvalidError](t, c.roles+" with a quorum of more than the full ones", err)
		})
	}
	for _, wrong := range []raidstorage.Backend{{Role: 3}, {Role: -1}, {Bandwidth: -1}} {
		w := newWorld(t, 2)
		w.Config.Backends[1].Role, w.Config.Backends[1].Bandwidth = wrong.Role, wrong.Bandwidth
		if err := w.Config.Validate(); err == nil {
			t.Errorf("%+v is valid", wrong)
		}
	}
}

// The role in the record applies until the configured role differs from the one at the time of
// recording.
func TestRecordedRoleAppliesUntilTheConfiguredRoleChanges(t *testing.T) {
	t.Parallel()
	const none = raidstorage.Role(9)
	for _, c := range []struct {
		configured, recorded raidstorage.Role // configured at the first start, and set while running
		now                  raidstorage.Role // configured at the next start
		want                 raidstorage.Role
	}{
		{full, none, full, full},
		{async, none, async, async},
		{async, full, async, full},  // a promotion persists
		{full, async, full, async},  // a demotion persists
		{async, full, full, full},   // the configuration catches up
		{async, full, spare, spare}, // a newly configured role wins
		{full, async, async, async},
		{full, none, async, async},
		{full, none, spare, spare},
		{async, none, full, full},
		{spare, full, async, async},
	} {
		scenarioIn(t, 3, func(t *testing.T, w *world) {
			what := fmt.Sprintf("configured %v, then %v, configured %v", c.configured, c.recorded, c.now)
			w.Config.Backends[2].Role = c.configured
			w.Config.AutoRecover = raidstorage.AutoRecoverOn
			m := w.Start()
			w.Fill(m, 10)
			synctest.Wait()
			var err error
			switch {
			case c.recorded == full:
				err = m.Promote(t.Context(), "b3")
			case c.recorded == async:
				err = m.Demote(t.Context(), "b3")
			}
			if err != nil {
				t.Fatalf("%s: %v", what, err)
			}
			w.MustCommit(m, 1, "x")
			w.Crash(m)
			w.Config.Backends[2].Role = c.now
			m = w.Start()
			w.wantRole(m, "b3", c.now, c.want)
			w.MustCommit(m, 1, "y")
			time.Sleep(time.Minute)
			switch c.want {
			case full:
				w.WantInSync("b1", "b2", "b3")
				w.WantEqual("b1", "b2", "b3")
			case async:
				w.WantInSync("b1", "b2")
				w.WantEqual("b1", "b2", "b3")
			case spare:
				w.WantInSync("b1", "b2")
				if s, _ := mirrorfixture.State(m, "b3"); s != raidstorage.StateStandby {
					t.Errorf("%s: it is %v", what, s)
				}
			}
			if c := m.Status().Condition; c != raidstorage.Optimal {
				t.Errorf("%s: the mirror is %v", what, c)
			}
			m.Close()
		})
	}
}

// A start is refused if new roles would leave no backend in sync. Force lets the mirror continue
// from an asynchronous replica.
func TestStartWithoutAFullBackendInSyncIsRefused(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Role = async
		m := w.Start()
		w.Fill(m, 10)
		synctest.Wait()
		m.Close()
		w.Config.Backends[0].Role, w.Config.Backends[1].Role = async, full
		_, err := raidstorage.Open(t.Context(), w.Config)
		e := mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err)
		if !strings.Contains(e.Backends["b1"], "now configured as async") {
			t.Errorf("the error is %v", err)
		}
		// The site of b1 is lost.
		w.Config.Backends[0].Role, w.Config.Backends[1].Role = full, async
		w.SetDown(true, "b1")
		_, err = raidstorage.Open(t.Context(), w.Config)
		e = mirrorfixture.WantErr[*raidstorage.StartError](t, "Open", err)
		if !strings.Contains(e.Backends["b2"], "async") {
			t.Errorf("the error is %v", err)
		}
		w.Config.Force = []string{"b2"}
		m = w.Start()
		w.WantInSync("b2")
		w.wantRole(m, "b2", async, full)
		w.MustCommit(m, 1, "on the copy")
		m.Close()
		w.Config.Force = nil
		m = w.Start()
		mirrorfixture.WantData(t, m, 1, "on the copy")
	})
}

// A record from a version without roles is accepted, and the configured roles apply.
func TestRecordsWithoutRoles(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		old := `{"epoch":7,"mirror":"m","members":["b1","b2","b3"],"in_sync":["b1","b2","b3"],"reason":"b3 recovered","time":"2026-01-01T00:00:00Z"}`
		var record raidstorage.Membership
		if err := json.Unmarshal([]byte(old), &record); err != nil {
			t.Fatal(err)
		}
		for record.Epoch = range uint64(7) { // raise the store's epoch to 7
			record.Epoch++
			if err := w.Register.CompareAndSet(t.Context(), record); err != nil {
				t.Fatal(err)
			}
		}
		m := w.Start()
		w.WantInSync("b1", "b2", "b3")
		m.Close()
		record = w.Record()
		text, err := json.Marshal(record)
		if err != nil || strings.Contains(string(text), "role") {
			t.Errorf("the record of full backends is %s, %v", text, err)
		}
		w.Config.Backends[2].Role = async
		m = w.Start()
		w.WantInSync("b1", "b2")
		w.wantRole(m, "b3", async, async)
		text, err = json.Marshal(w.Record())
		var back raidstorage.Membership
		if err != nil || json.Unmarshal(text, &back) != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(w.Record(), back); diff != "" {
			t.Errorf("the record as JSON (-want +got):\n%s", diff)
		}
		var role raidstorage.Role
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "a word that is no role", role.UnmarshalText([]byte("primary")))
	})
}

// A configuration change can add and remove backends with roles, and change the roles of the
// others.
func TestChangeOfRoles(t *testing.T) {
	changing(t, 2, 2, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		follower := w.All[2]
		follower.Role = async
		if err := m.Add(t.Context(), follower); err != nil {
			t.Fatal(err)
		}
		w.WaitState(m, "b3", raidstorage.StateFollowing)
		synctest.Wait()
		w.WantEqual("b1", "b2", "b3")
		w.WantInSync("b1", "b2")
		if r := w.Record(); len(r.New) > 0 {
			t.Errorf("new are still %v", r.New)
		}
		reRole := func(name string, role raidstorage.Role) error {
			c := m.Settings()
			c.Backends[slices.IndexFunc(c.Backends, func(b raidstorage.Backend) bool { return b.Name == name })].Role = role
			diff, err := m.Plan(c)
			if err == nil && !strings.Contains(diff.String(), "role of backend "+name+" from") {
				t.Errorf("the difference is %v", diff)
			}
			return m.Change(t.Context(), c)
		}
		if err := reRole("b3", full); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2") // b3 needs a recovery first
		if err := m.Recover(t.Context(), "b3"); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b1", "b2", "b3")
		w.wantRole(m, "b3", full, full)
		if err := reRole("b1", async); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, "b1", async, async)
		w.WantInSync("b2", "b3")
		w.MustCommit(m, 1, "b1 follows")
		synctest.Wait()
		w.WantEqual("b1", "b2", "b3")
		if err := reRole("b2", spare); err != nil {
			t.Fatal(err)
		}
		w.WantInSync("b3")
		mirrorfixture.WantErr[*raidstorage.InvalidError](t, "no full one", reRole("b3", async))
		// An operator promotes b1, and updates the configuration afterwards.
		if err := m.Promote(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, "b1", async, full)
		if err := m.Change(t.Context(), m.Settings()); err != nil { // no change
			t.Fatal(err)
		}
		w.wantRole(m, "b1", async, full)
		if err := reRole("b1", full); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, "b1", full, full)
		w.WantInSync("b1", "b3")
		if err := m.Remove(t.Context(), "b2"); err != nil {
			t.Fatal(err)
		}
		wantBackends(t, m, "b1", "b3")
		w.MustCommit(m, 1, "in the end")
		w.WantEqual("b1", "b3")
	})
}

// A change that demotes the last in-sync backend is refused.
func TestDemotingTheLastInSyncBackendIsRefused(t *testing.T) {
	changing(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "on b1")
		c := m.Settings()
		c.Backends[0].Role = async
		_, err := m.Plan(c)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Plan", err)
		mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
		w.wantRole(m, "b1", full, full)
		w.WantInSync("b1")
		w.MustCommit(m, 1, "on b1 still")
	})
}

// An unconfirmed configuration change leaves the roles unchanged.
func TestUnconfirmedReconfigurationKeepsTheRoles(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		for _, fault := range []mirrorfixture.RegisterFault{mirrorfixture.RegisterFails, mirrorfixture.RegisterLosesReply, mirrorfixture.RegisterIsLate} {
			hit := false
			w.Register.On(func(next raidstorage.Membership) mirrorfixture.RegisterFault {
				if !hit && next.Roles["b3"].Actual == async {
					hit = true
					return fault
				}
				return mirrorfixture.RegisterWorks
			})
			c := m.Settings()
			c.Backends[2].Role = async
			mirrorfixture.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
			w.Register.Deliver()
			w.MustCommit(m, 1, "x")
			w.wantRole(m, "b3", full, full)
			w.WantInSync("b1", "b2", "b3")
		}
		w.WantEqual("b1", "b2", "b3")
	})
}
