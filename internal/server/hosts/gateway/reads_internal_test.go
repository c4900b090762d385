package gateway

import (
	"context"
	"io"
	"iter"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// orderedLog has one transaction, with a record for each of oids. If fail is set, its result follows the records.
type orderedLog struct {
	storage.Storage
	oids []storage.OID
	fail func() error
}

func (l orderedLog) Iterate(context.Context, storage.TID, storage.TID) iter.Seq2[*storage.Transaction, error] {
	records := func(yield func(storage.Record, error) bool) {
		for _, oid := range l.oids {
			if !yield(storage.Record{OID: oid}, nil) {
				return
			}
		}
		if l.fail != nil {
			yield(storage.Record{}, l.fail())
		}
	}
	return func(yield func(*storage.Transaction, error) bool) {
		yield(&storage.Transaction{Meta: storage.Meta{TID: 1}, Records: records}, nil)
	}
}

// Otherwise a client gets one record twice, and lacks another.
func TestRecordsResumeAtLeadersWithOtherOrders(t *testing.T) {
	s := new(servedStorage)
	failOverTo := func(next orderedLog) func() error {
		return func() error {
			s.view.Swap(&view{source: &source{storage: next}}).retired.Store(true)
			return io.ErrUnexpectedEOF
		}
	}
	third := orderedLog{oids: []storage.OID{2, 3, 4, 1}}
	second := orderedLog{oids: []storage.OID{4, 2}, fail: failOverTo(third)}
	first := orderedLog{oids: []storage.OID{1, 2}, fail: failOverTo(second)}
	s.view.Store(&view{source: &source{storage: first}})

	var oids []storage.OID
	for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
		if err != nil {
			t.Fatal(err)
		}
		for record, err := range txn.Records {
			if err != nil {
				t.Fatal(err)
			}
			oids = append(oids, record.OID)
		}
	}
	if want := []storage.OID{1, 2, 4, 3}; !slices.Equal(oids, want) {
		t.Errorf("the records are %v, want %v", oids, want)
	}
}
