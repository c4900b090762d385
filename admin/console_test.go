package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
	"github.com/zeoraid/raidstorage/zeoserver"
)

// secret stands for personal data that is also markup.
const secret = "<b>secret</b>"

// fakeZEO has one client and one conflict, whose texts are all secret.
type fakeZEO struct{}

func (fakeZEO) Status() map[string]zeoserver.Status { return map[string]zeoserver.Status{"main": {}} }

func (fakeZEO) Clients() []zeoserver.Client {
	return []zeoserver.Client{{ID: "abc", Storage: "main", Label: secret, State: zeoserver.ClientVoted, Since: time.Now(), User: secret, Description: secret}}
}

func (z fakeZEO) Disconnect(context.Context, string) (zeoserver.Client, error) {
	return z.Clients()[0], nil
}

func (fakeZEO) Conflicts(context.Context, string, int) zeoserver.Conflicts {
	return zeoserver.Conflicts{Objects: []zeoserver.HotObject{{Class: secret, Examples: []zeoserver.ConflictExample{{Reason: secret, Description: secret, OtherUser: secret}}}}}
}

// commitAs commits one object with a user and a description.
func commitAs(t testing.TB, s storage.Storage, user, description string, oid storage.OID, data string) error {
	rev, _ := s.LoadBefore(t.Context(), oid, storage.MaxTID) // a new object has no serial
	txn, err := voteAs(t, s, user, description, oid, rev.Serial, data)
	if err == nil {
		_, err = txn.Finish(t.Context())
	}
	return err
}

func voteAs(t testing.TB, s storage.Storage, user, description string, oid storage.OID, serial storage.TID, data string) (storage.Txn, error) {
	txn, err := s.Begin(t.Context(), storage.Meta{User: []byte(user), Description: []byte(description)})
	if err != nil {
		return nil, err
	}
	if err = txn.Store(t.Context(), oid, serial, []byte(data)); err == nil {
		_, err = txn.Vote(t.Context())
	}
	if err != nil {
		txn.Abort(t.Context())
	}
	return txn, err
}

// record returns a pickled object of a class, such as "shop\nCounter", with padding and references.
func record(class string, padding int, refs ...storage.OID) string {
	text := "c" + class + "\n.(V" + strings.Repeat("x", padding) + "\n"
	for _, oid := range refs {
		text += "C\x08\x00\x00\x00\x00\x00\x00" + string([]byte{byte(oid >> 8), byte(oid)}) + "Q"
	}
	return text + "t."
}

func TestPersonalDataNeedsTheTokenAndStaysText(t *testing.T) {
	t.Parallel()
	const token = "0123456789abcdef"
	r := newRig(t, func(cfg *admin.Config) { cfg.Token, cfg.ZEO = token, fakeZEO{} })
	r.client.Token = token
	if err := commitAs(t, r.mirror, secret, secret, 0, record("shop\n"+secret, 1, 7)); err != nil {
		t.Fatal(err)
	}
	r.must(admin.OpUsage, admin.Request{})
	r.must(admin.OpVerify, admin.Request{})
	if _, err := r.client.Disconnect(t.Context(), "abc", nil); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{
		"/clients", "/conflicts", "/mirrors/main/transactions", "/mirrors/main/usage",
		"/?view=clients", "/?view=conflicts", "/?view=transactions", "/?view=usage", "/?view=verification",
	} {
		page := strings.HasPrefix(path, "/?")
		for _, header := range []string{"", "Bearer wrong"} {
			a, body := r.ask("GET", path, "", "Authorization", header)
			if strings.Contains(body, "secret") || page && !strings.Contains(body, "needs the admin token") || !page && a.StatusCode != http.StatusUnauthorized {
				t.Errorf("%s with %q: %s\n%s", path, header, a.Status, body)
			}
		}
		a, body := r.ask("GET", path, "", "Authorization", "Bearer "+token)
		if a.StatusCode != http.StatusOK || !strings.Contains(body, "secret") || strings.Contains(body, secret) {
			t.Errorf("%s with the token: %s\n%s", path, a.Status, body)
		}
	}
	for _, path := range []string{"/", "/?view=unknown", "/status", "/metrics", "/page/hour"} {
		if a, body := r.ask("GET", path, ""); a.StatusCode != http.StatusOK || strings.Contains(body, "secret") {
			t.Errorf("%s: %s\n%s", path, a.Status, body)
		}
	}
}

// conflictingZEO reports a conflict on each of its objects.
type conflictingZEO struct {
	fakeZEO
	oids []storage.OID
}

func (z conflictingZEO) Conflicts(_ context.Context, _ string, limit int) (report zeoserver.Conflicts) {
	for _, oid := range z.oids[:min(limit, len(z.oids))] {
		report.Objects = append(report.Objects, zeoserver.HotObject{OID: oid, Examples: []zeoserver.ConflictExample{
			{Outcome: zeoserver.ConflictFailed, Reason: "the reason", Description: "/failed"},
			{Outcome: zeoserver.ConflictMerged, Description: "/merged"},
		}})
	}
	return report
}

// folder returns a pickled object with one attribute, which refers to oid.
func folder(name string, oid byte) string {
	return fmt.Sprintf("cshop\nFolder\n.}U%c%sC\x08\x00\x00\x00\x00\x00\x00\x00%cQs.", len(name), name, oid)
}

func TestConflictsShowPathsAndReasons(t *testing.T) {
	t.Parallel()
	zeo := conflictingZEO{oids: []storage.OID{2, 1}}
	for oid := range storage.OID(13) {
		zeo.oids = append(zeo.oids, 100+oid) // unreachable
	}
	r := newRig(t, func(cfg *admin.Config) { cfg.ZEO = zeo })
	for oid, data := range []string{folder("shop", 1), folder(secret, 2), record("shop\nCounter", 1)} {
		if err := commitAs(t, r.mirror, "", "", storage.OID(oid), data); err != nil {
			t.Fatal(err)
		}
	}
	paths := func() string {
		t.Helper()
		for { // each request waits for the search
			all, err := r.client.Conflicts(t.Context(), "", 0)
			if err != nil {
				t.Fatal(err)
			}
			if s := all.Storages[0]; !s.PathsPending {
				return strings.Join([]string{s.Objects[0].Path, s.Objects[1].Path, s.Objects[2].Path, s.Objects[0].Examples[0].Reason}, ", ")
			}
		}
	}
	const want = "shop/" + secret + ", shop, , the reason"
	if got := paths(); got != want {
		t.Errorf("got %q", got)
	}
	// A second request must not read the database again, not even for the unreachable objects.
	if err := commitAs(t, r.mirror, "", "", 0, folder("renamed", 1)); err != nil {
		t.Fatal(err)
	}
	if got := paths(); got != want {
		t.Errorf("the second time: %q", got)
	}
	_, page := r.ask("GET", "/?view=conflicts", "")
	if strings.Count(page, "the reason") != 10 || !strings.Contains(page, "secret") || strings.Contains(page, "<b>secret") || strings.Contains(page, ">merged<") {
		t.Errorf("the page does not show ten failures with their paths:\n%s", page)
	}
}

func TestTransactionsAreSearchedNewestFirst(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for i := range 7 {
		if err := commitAs(t, r.mirror, []string{"/acl_users ann", "bob"}[i%2], fmt.Sprint("/News/", i), 0, "abc"); err != nil {
			t.Fatal(err)
		}
	}
	var found []string
	for until := "now"; until != admin.TID(0).String(); {
		var list admin.Transactions
		if _, body := r.ask("GET", "/mirrors/main/transactions?user=ann&grep=news&limit=3&until="+until, ""); json.Unmarshal([]byte(body), &list) != nil {
			t.Fatal(body)
		}
		for _, txn := range list.Transactions {
			found = append(found, fmt.Sprintf("%s:%d:%d", txn.Description, txn.Records, txn.Bytes))
		}
		until = list.Next.String()
	}
	if got := strings.Join(found, " "); got != "/News/6:1:3 /News/4:1:3 /News/2:1:3 /News/0:1:3" {
		t.Error(got)
	}
	for query, want := range map[string]string{"limit=0": "limit must be", "since=never": "invalid since", "since=now&until=2020-01-01": "since is later"} {
		if a, body := r.ask("GET", "/mirrors/main/transactions?"+query, ""); a.StatusCode != http.StatusBadRequest || !strings.Contains(body, want) {
			t.Errorf("%s: %s %s", query, a.Status, body)
		}
	}
}

func TestClientsThroughAStandby(t *testing.T) {
	t.Parallel()
	h := newHosts(t)
	if _, err := h.client("two").Clients(t.Context(), ""); err == nil || !strings.Contains(err.Error(), "no leader") {
		t.Errorf("without a leader: %v", err)
	}
	h.leads("one", h.at["one"])
	term, err := admin.New(admin.Config{ZEO: fakeZEO{}, Token: "0123456789abcdef", Cluster: h.members["one"], Host: "one"})
	if err != nil {
		t.Fatal(err)
	}
	defer term.Shutdown(context.Background())
	h.servers["one"].Lead(term)
	standby := h.client("two")
	if _, err := standby.Conflicts(t.Context(), "", 0); err == nil || !strings.Contains(err.Error(), "requires a token") {
		t.Errorf("without the token: %v", err)
	}
	standby.Token = "0123456789abcdef"
	if list, err := standby.Clients(t.Context(), "main"); err != nil || list.Clients[0].Label != secret {
		t.Errorf("%+v, %v", list, err)
	}
	if end, err := standby.Disconnect(t.Context(), "abc", nil); err != nil || end.Client == nil {
		t.Errorf("%+v, %v", end, err)
	}
}

// schedulePacks packs m every day, first in three hours.
func schedulePacks(t *testing.T, m *raidstorage.Mirror) map[string]*autopack.Scheduler {
	calendar, err := autopack.ParseCalendar(time.Now().Add(3 * time.Hour).UTC().Format("daily 15:04 MST"))
	if err != nil {
		t.Fatal(err)
	}
	s, err := autopack.New(autopack.Config{Mirror: m, Schedule: autopack.Schedule{Calendar: calendar, Retention: 24 * time.Hour}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return map[string]*autopack.Scheduler{"main": s}
}

func TestThePageWarnsOfAPackBeyondTheRetention(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(c *admin.Config) { c.Schedulers = schedulePacks(t, c.Mirrors["main"]) })
	r.commit(r.mirror, storagetest.Pickled("root"))
	r.must(admin.OpPack, admin.Request{})
	if want := "The pack goes beyond pack-retention: it removes history from within the last 24 h"; !strings.Contains(r.page(), want) {
		t.Errorf("the page lacks %q", want)
	}
}

func TestThePageReportsAClientsPackButNotAPackedBackend(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, ctx := newRig(t, nil), t.Context()
		for _, c := range []struct {
			name     string
			pack     func(raidstorage.PackOptions) error
			reported bool
		}{
			{"the resync of a packed backend", func(opts raidstorage.PackOptions) error {
				return errors.Join(r.mirror.Disable(ctx, "b", "test"), r.stores["b"].Pack(ctx, opts), r.mirror.Recover(ctx, "b"))
			}, false},
			{"a pack of the mirror", func(opts raidstorage.PackOptions) error { return r.mirror.Pack(ctx, opts) }, true},
		} {
			r.commit(r.mirror, record("shop\nCounter", 10))
			r.commit(r.mirror, record("shop\nCounter", 10))
			before := r.mirror.Status()
			r.commit(r.mirror, record("shop\nCounter", 10))
			if err := c.pack(raidstorage.PackOptions{Through: before.LastTID}); err != nil {
				t.Fatal(err)
			}
			if r.mirror.Status().Membership.PackHorizon == before.Membership.PackHorizon {
				t.Fatalf("%s has not raised the horizon", c.name)
			}
			time.Sleep(time.Minute)
			if got := strings.Contains(r.page(), "Packed by a client"); got != c.reported {
				t.Errorf("after %s, the page reports a client's pack: %t", c.name, got)
			}
		}
	})
}

// An instance has one connection for each database, and they all have its label.
func TestDisconnectQuestionNamesTheMirror(t *testing.T) {
	t.Parallel()
	shop := newRig(t, nil).mirror
	r := newRig(t, func(cfg *admin.Config) {
		cfg.ZEO = fakeZEO{}
		cfg.Mirrors["shop"] = shop
	})
	if _, body := r.ask("GET", "/?view=clients", ""); !strings.Contains(body, `data-prefix="Mirror main: " data-ask="Disconnect `) {
		t.Errorf("the question does not name the mirror:\n%s", body)
	}
}

func TestAnUnknownZoneRefusesOnlyLocalTimes(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for since, refused := range map[string]bool{"2h": false, "2020-01-02T10:42Z": false, "2020-01-02T10:42": true} {
		_, page := r.ask("GET", "/?view=transactions&zone=Etc/Unknown&since="+since, "")
		if strings.Contains(page, "does not know the time zone") != refused || strings.Contains(page, "No transaction matches") == refused {
			t.Errorf("since %s:\n%s", since, page)
		}
	}
}

// The script keeps an element with data-own, and does not repeat the work behind it.
func TestThePageKeepsOnlyACostlyFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		tid := r.commit(r.mirror, "one")
		for _, name := range []string{"a", "b"} {
			r.backend(name).Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang})
		}
		for query, kept := range map[string]bool{"": false, "&mirror=none": false, "&tid=" + tid.String(): true} {
			_, page := r.ask("GET", "/?view=transactions"+query, "")
			if !strings.Contains(page, "panel answer bad") || strings.Contains(page, "data-own") != kept {
				t.Errorf("%q:\n%s", query, page)
			}
		}
	})
}
