package restore

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
	"github.com/zeoraid/raidstorage/internal/server/restoring/transfer"
	"github.com/zeoraid/raidstorage/storage"
)

func mirrorOfTwoFiles(t *testing.T) *Mirror {
	m := &Mirror{Name: "main", here: &config.Mirror{}, record: Record{InSync: []string{"a", "b"}}}
	for _, name := range m.record.InSync {
		member := &config.Storage{Name: name, Kind: &config.FileStorage{Path: t.TempDir() + "/Data.fs"}}
		m.Sources = append(m.Sources, &Source{Kind: Backend, Name: name, Last: 9, End: 9, member: member})
	}
	return m
}

func TestTargetIsTheBackendWithoutADrawback(t *testing.T) {
	for name, spoil := range map[string]func(*Mirror, *Source){
		"unwritable": func(_ *Mirror, s *Source) { s.Unwritable = "read-only file system" },
		"disabled":   func(m *Mirror, s *Source) { m.record.Disabled = []string{s.Name} },
		"unreadable": func(_ *Mirror, s *Source) { s.Last, s.Problem = 0, "input/output error" },
		"empty":      func(_ *Mirror, s *Source) { s.Last = 0 },
		"damaged":    func(m *Mirror, s *Source) { m.record.Damaged = []string{s.Name} },
		"failed":     func(m *Mirror, _ *Source) { m.record.InSync = []string{"b"} },
	} {
		m := mirrorOfTwoFiles(t)
		if spoil(m, m.Sources[0]); m.chooseTarget() != m.Sources[1] {
			t.Errorf("the target is the %s backend", name)
		}
	}
}

func TestDisabledBackendThatAloneHasTheStateIsCopied(t *testing.T) {
	m := mirrorOfTwoFiles(t)
	m.Chosen, m.record.Disabled = m.Sources[0], []string{"a"}
	m.Chosen.place.Target = m.Chosen.file().Path
	if err := new(Plan).assignMirror(m); err != nil || !m.Choice.Staged || m.Choice.Backend != "b" {
		t.Errorf("choice %+v (%v)", m.Choice, err)
	}
}

func TestHostsThatBothLackABlobNameTheWayOut(t *testing.T) {
	m := mirrorOfTwoFiles(t)
	s, dir := m.Sources[0], t.TempDir()
	log, err := filestorage.Open(t.Context(), s.file().Path, filestorage.Options{BlobDir: dir})
	if err != nil {
		t.Fatal(err)
	}
	end, err := storage.Update(t.Context(), log, storage.Meta{}, func(txn storage.Txn) error {
		return storage.StoreBlob(t.Context(), txn, 1, 0, []byte("cZODB.blob\nBlob\n.N."), strings.NewReader("logo"))
	})
	if err := errors.Join(err, log.Close(), os.RemoveAll(dir+"/0x00")); err != nil {
		t.Fatal(err)
	}
	s.place, m.Sources[1].Host = location.Location{Target: s.file().Path, Options: location.Options{BlobDir: dir}}, "two"
	m.Chosen, m.equivalentSources, m.Choice.End, m.Choice.Seen = s, m.Sources[1:], end, end+1
	p := &Plan{Request: Request{Config: &config.Config{}}}
	hint := location.Hint(p.stageAny(t.Context(), m, transfer.Job{}, func(string) {}))
	if !strings.Contains(hint, "not tried it there yet, on host two") || !strings.Contains(hint, "-allow-missing-blobs") {
		t.Errorf("the hint is %q", hint)
	}
}

func TestUnusableTargetIsAcceptedOnlyAsTheLastResort(t *testing.T) {
	p := &Plan{Request: Request{Config: &config.Config{}}}
	m := mirrorOfTwoFiles(t)
	m.Chosen, m.target, m.record.Disabled = &Source{Kind: Backup, Last: 9, End: 9}, m.Sources[0], []string{"a"}
	m.Sources[1].Host, m.Sources[1].member = "two", nil
	if err := p.checkTarget(m); err == nil || !strings.Contains(err.Error(), "it is disabled") {
		t.Errorf("another host has a usable backend: %v", err)
	}
	m.Sources = m.Sources[:1]
	if err := p.checkTarget(m); err != nil || len(p.Warnings) != 1 {
		t.Errorf("the only backend is disabled: %v, warnings %q", err, p.Warnings)
	}
	if m.target.Unwritable = "read-only file system"; p.checkTarget(m) == nil {
		t.Error("an unwritable backend is accepted")
	}
}
