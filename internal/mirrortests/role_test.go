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
	"github.com/zeoraid/raidstorage/internal/mirrortest"
)

const (
	full  = raidstorage.RoleFull
	async = raidstorage.RoleAsync
	spare = raidstorage.RoleSpare
)

// wantRole checks what a backend is and what it is configured as, in the status and in
// the record.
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
		roles  string // f, a, s
		quorum int
		want   string // "" or part of the error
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
				if e := mirrortest.WantErr[*raidstorage.InvalidError](t, "Open", err); !strings.Contains(e.Reason, c.want) {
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
			mirrortest.WantErr[*raidstorage.InvalidError](t, c.roles+" with a quorum of more than the full ones", err)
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

// The record's role stands until another one is configured than when it was written.
func TestRolesOfTheRecordAndOfTheConfiguration(t *testing.T) {
	t.Parallel()
	const none = raidstorage.Role(9)
	for _, c := range []struct {
		configured, recorded raidstorage.Role // at the first start, and changed to while it ran
		now                  raidstorage.Role // configured at the next one
		want                 raidstorage.Role
	}{
		{full, none, full, full},
		{async, none, async, async},
		{async, full, async, full},  // promoted, and stays so
		{full, async, full, async},  // demoted, and stays so
		{async, full, full, full},   // the configuration follows
		{async, full, spare, spare}, // and decides anew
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
				if s, _ := mirrortest.State(m, "b3"); s != raidstorage.StateStandby {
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

// A start that would leave nothing in sync because of new roles is refused, and Force
// makes an asynchronous copy the one to go on from.
func TestAStartWithoutAnyFullOneInSyncIsRefused(t *testing.T) {
	scenario(t, 2, func(t *testing.T, w *world) {
		w.Config.Backends[1].Role = async
		m := w.Start()
		w.Fill(m, 10)
		synctest.Wait()
		m.Close()
		w.Config.Backends[0].Role, w.Config.Backends[1].Role = async, full
		_, err := raidstorage.Open(t.Context(), w.Config)
		e := mirrortest.WantErr[*raidstorage.StartError](t, "Open", err)
		if !strings.Contains(e.Backends["b1"], "now configured as async") {
			t.Errorf("the error is %v", err)
		}
		// The site of b1 has burnt down.
		w.Config.Backends[0].Role, w.Config.Backends[1].Role = full, async
		w.SetDown(true, "b1")
		_, err = raidstorage.Open(t.Context(), w.Config)
		e = mirrortest.WantErr[*raidstorage.StartError](t, "Open", err)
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
		mirrortest.WantData(t, m, 1, "on the copy")
	})
}

// Records from before there were roles are read, and are as configured.
func TestRecordsWithoutRoles(t *testing.T) {
	scenario(t, 3, func(t *testing.T, w *world) {
		old := `{"epoch":7,"mirror":"m","members":["b1","b2","b3"],"in_sync":["b1","b2","b3"],"reason":"b3 recovered","time":"2026-01-01T00:00:00Z"}`
		var record raidstorage.Membership
		if err := json.Unmarshal([]byte(old), &record); err != nil {
			t.Fatal(err)
		}
		for record.Epoch = range uint64(7) { // as a register has got there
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
		mirrortest.WantErr[*raidstorage.InvalidError](t, "a word that is no role", role.UnmarshalText([]byte("primary")))
	})
}

// A change of the configuration knows roles: those that come and go, and others for those
// that stay.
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
		w.WantInSync("b1", "b2") // not before it was recovered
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
		mirrortest.WantErr[*raidstorage.InvalidError](t, "no full one", reRole("b3", async))
		// Promoted by hand, and the configuration says so afterwards.
		if err := m.Promote(t.Context(), "b1"); err != nil {
			t.Fatal(err)
		}
		w.wantRole(m, "b1", async, full)
		if err := m.Change(t.Context(), m.Settings()); err != nil { // nothing new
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
		members(t, m, "b1", "b3")
		w.MustCommit(m, 1, "in the end")
		w.WantEqual("b1", "b3")
	})
}

// A change that takes the role of the last one in sync is refused.
func TestAChangeOfRolesThatLeavesTooFewIsRefused(t *testing.T) {
	changing(t, 2, 1, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		w.SetDown(true, "b2")
		w.Backend("b2").CutOff()
		w.MustCommit(m, 1, "on b1")
		c := m.Settings()
		c.Backends[0].Role = async
		_, err := m.Plan(c)
		mirrortest.WantErr[*raidstorage.UnavailableError](t, "Plan", err)
		mirrortest.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
		w.wantRole(m, "b1", full, full)
		w.WantInSync("b1")
		w.MustCommit(m, 1, "on b1 still")
	})
}

// A change that is not confirmed does not change roles either.
func TestAChangeOfRolesThatIsNotConfirmed(t *testing.T) {
	changing(t, 3, 0, func(t *testing.T, w *world, m *raidstorage.Mirror) {
		for _, fault := range []mirrortest.RegisterFault{mirrortest.RegisterFails, mirrortest.RegisterLosesReply, mirrortest.RegisterIsLate} {
			hit := false
			w.Register.On(func(next raidstorage.Membership) mirrortest.RegisterFault {
				if !hit && next.Roles["b3"].Actual == async {
					hit = true
					return fault
				}
				return mirrortest.RegisterWorks
			})
			c := m.Settings()
			c.Backends[2].Role = async
			mirrortest.WantErr[*raidstorage.UnavailableError](t, "Change", m.Change(t.Context(), c))
			w.Register.Deliver()
			w.MustCommit(m, 1, "x")
			w.wantRole(m, "b3", full, full)
			w.WantInSync("b1", "b2", "b3")
		}
		w.WantEqual("b1", "b2", "b3")
	})
}
