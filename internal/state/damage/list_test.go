package damage_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/replica/heal"
	"github.com/zeoraid/raidstorage/internal/state/damage"
	"github.com/zeoraid/raidstorage/storage"
)

func lostBlob(oid int) damage.Entry {
	f := heal.Fault{Path: "/blobs/" + strings.Repeat("0x00/", 8), Blob: true, OID: storage.OID(oid), TID: 1, Outcome: heal.Lost}
	return damage.Entry{Backend: "a", Place: damage.PlaceOf(f), Fault: f}
}

func wantMessage(t *testing.T, l *damage.List, want string) {
	t.Helper()
	if got, _ := l.Describe(); !strings.Contains(got, want) || want == "" && got != "" {
		t.Errorf("got the message %q, want %q", got, want)
	}
}

func TestListAndItsNotesAreBoundedButStillCount(t *testing.T) {
	l := damage.NewList(func() {})
	for oid := range damage.MaxPlaces + 5 {
		l.Add(lostBlob(oid))
	}
	notes, err := l.Notes()
	if size := len(notes[damage.PlacesNote]); err != nil || size > 64<<10 {
		t.Fatalf("the note has %d bytes: %v", size, err)
	}
	loaded := damage.NewList(func() {})
	if err := loaded.LoadPlaces(notes[damage.PlacesNote], []string{"a"}); err != nil {
		t.Fatal(err)
	}
	for _, l := range []*damage.List{l, loaded} {
		wantMessage(t, l, "more than 10000 places")
		epoch := l.Begin()
		l.Add(lostBlob(7))
		l.Add(lostBlob(500))
		l.Sweep("a", epoch, damage.Blob)
		wantMessage(t, l, "no intact copy was found; 2 places")
	}
}

func TestNoteOfTheTransactionsKeepsItsReleasedForm(t *testing.T) {
	l := damage.NewList(func() {})
	l.AddTransaction("b", 5)
	l.AddTransaction("a", 5)
	l.AddTransaction("a", 6)
	l.Reread(6, nil, false)
	for tid := range storage.TID(damage.MaxTransactions + 1) {
		l.AddTransaction("c", 100+tid)
	}
	notes, err := l.Notes()
	if err != nil {
		t.Fatal(err)
	}
	var released struct {
		Transactions map[storage.TID][]string `json:"transactions"`
		More         bool                     `json:"more"`
	}
	if err := json.Unmarshal(notes[damage.TransactionsNote], &released); err != nil {
		t.Fatal(err)
	}
	unknown, listed := released.Transactions[6]
	if strings.Join(released.Transactions[5], " ") != "a b" || !listed || len(unknown) > 0 || !released.More {
		t.Errorf("version 0.7 reads %+v", released)
	}
}

func TestReportDoesNotHideWhatARepairHasFoundOut(t *testing.T) {
	l := damage.NewList(func() {})
	e := lostBlob(1)
	l.Add(e)
	e.Fault.Outcome = heal.Reported
	l.Add(e)
	wantMessage(t, l, "no intact copy was found")
	l.Remove(e.Backend, e.Place)
	wantMessage(t, l, "")
}
