package restore

import (
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/decision"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

func TestEachReasonExcludesASource(t *testing.T) {
	t.Parallel()
	filled := &Mirror{Sources: []*Source{{Kind: Backup, Last: 9}}}
	run := Request{Options: location.Options{Run: "r"}}
	for name, c := range map[string]struct {
		request Request
		mirror  *Mirror
		source  Source
		want    bool
	}{
		"a backend":             {Request{}, filled, Source{Kind: Backend, End: 1}, false},
		"without the state":     {Request{}, filled, Source{Kind: Backend}, true},
		"blank beside data":     {Request{}, filled, Source{Kind: Backend, End: 1, Blank: true}, true},
		"blank like the rest":   {Request{}, &Mirror{}, Source{Kind: Backend, End: 1, Blank: true}, false},
		"set aside":             {Request{}, filled, Source{Kind: Saved, End: 1}, true},
		"set aside, for a time": {Request{At: location.Moment{TID: 1}}, filled, Source{Kind: Saved, End: 1}, false},
		"rescued":               {Request{}, filled, Source{Kind: Saved, End: 1, Rescued: true}, false},
		"a backend, for a run":  {run, filled, Source{Kind: Backend, End: 1}, true},
		"a backup, for a run":   {run, filled, Source{Kind: Backup, End: 1}, false},
	} {
		if got := c.request.excludes(c.mirror, &c.source); got != c.want {
			t.Errorf("%s: excluded is %v", name, got)
		}
	}
}

func TestEachReasonPrefersASource(t *testing.T) {
	t.Parallel()
	file := &config.Storage{Kind: &config.FileStorage{}}
	async := &config.Storage{Kind: &config.FileStorage{}, Role: storage.RoleAsync}
	m := &Mirror{record: Record{InSync: []string{"in sync"}, Disabled: []string{"disabled"}}}
	backup := Source{Kind: Backup}
	for name, c := range map[string]struct{ better, worse Source }{
		"in sync":           {Source{Kind: Backend, member: file, Name: "in sync"}, Source{Kind: Backend, member: file}},
		"full":              {Source{Kind: Backend, member: file}, Source{Kind: Backend, member: async}},
		"a file":            {Source{Kind: Backend, member: file}, Source{Kind: Backend, Name: "in sync"}},
		"needs no copy":     {Source{Kind: Backend}, Source{Kind: Saved}},
		"needs no download": {Source{Kind: Saved}, backup},
		"on another host":   {backup, Source{Kind: Backend, Host: "two"}},
		"saved elsewhere":   {backup, Source{Kind: Saved, Host: "two"}},
		"disabled":          {backup, Source{Kind: Backend, member: file, Name: "disabled"}},
		"unwritable":        {backup, Source{Kind: Backend, member: file, Unwritable: "read-only"}},
		"cannot be cut":     {backup, Source{Kind: Backend, End: 1, Last: 2}},
	} {
		if m.byCost(&c.better, &c.worse) >= 0 {
			t.Errorf("%s: the better source is not preferred", name)
		}
	}
}

// In each case, the in-sync backend "disk" and the backup "vault" start with the same two transactions.
func TestEachReasonDecidesTheSource(t *testing.T) {
	t.Parallel()
	log := memstorage.New("log")
	defer log.Close()
	commit := func() storage.TID {
		tid, err := storage.Transact(t.Context(), log, storage.Meta{}, func(tx *storage.Tx) error { return tx.Put(0, []byte("data")) })
		if err != nil {
			t.Fatal(err)
		}
		return tid
	}
	first, last := commit(), commit()
	others := []string{"other"}
	pending := &decision.Decision{State: decision.Pending, Choices: []decision.Choice{{Mirror: "main", Seen: last}}}
	type site struct {
		*Plan
		main        *Mirror
		disk, vault *Source
	}
	endAt := func(s *Source, tid storage.TID) { s.End, s.Last = tid, tid }
	for name, c := range map[string]struct {
		change func(site)
		want   string
	}{
		"cheapest of equals": {func(site) {}, "chose disk"},
		"latest state":       {func(s site) { endAt(s.disk, first) }, "chose vault"},
		"named":              {func(s site) { s.main.Chosen, s.main.chosenByName = s.vault, true }, "chose vault"},
		"being served":       {func(s site) { s.Running = true }, "serves disk"},
		"not requested":      {func(s site) { s.Only = others }, "untouched"},
		"pending restore":    {func(s site) { s.Only, s.Earlier = others, pending }, "carried"},
		"refounded":          {func(s site) { s.Only, s.Refound = others, true }, "chose disk"},
		"can start":          {func(s site) { s.From = others }, "untouched"},
		"cannot start":       {func(s site) { s.From, s.main.record.InSync = others, nil }, "chose disk"},
		"cheapest fails":     {func(s site) { s.disk.Problem = "damaged" }, "chose vault"},
		"forked":             {func(s site) { endAt(s.disk, first-1) }, "have different histories"},
		"state is nowhere":   {func(s site) { s.disk.End, s.vault.End = 0, 0 }, "no source has the requested state"},
		"may end early":      {func(s site) { s.vault.End, s.vault.Last = 0, last+1 }, "continues, but lacks"},
		"passes the time":    {func(s site) { s.At.TID, s.disk.End, s.vault.End, s.vault.Last = first, first, 0, last+1 }, "chose disk"},
		"only a silent one":  {func(s site) { s.main.Sources = []*Source{{Kind: Backup, Problem: "timeout"}} }, "cannot be read"},
	} {
		disk := &Source{Kind: Backend, Name: "disk", End: last, Last: last, log: log}
		vault := &Source{Kind: Backup, Name: "vault", End: last, Last: last, log: log}
		m := &Mirror{Name: "main", Sources: []*Source{vault, disk}, here: &config.Mirror{WriteQuorum: 1}, record: Record{InSync: []string{"disk"}}}
		p := &Plan{Request: Request{Config: &config.Config{}}, Mirrors: []*Mirror{m}}
		c.change(site{p, m, disk, vault})
		got := "untouched"
		switch err := p.chooseFor(t.Context(), m); {
		case err != nil:
			got = err.Error()
		case m.chosenIsServed:
			got = "serves " + m.Chosen.Name
		case m.Chosen != nil:
			got = "chose " + m.Chosen.Name
		case len(p.Carried) > 0:
			got = "carried"
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
