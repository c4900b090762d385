//go:build long

package mirrortests

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
	"github.com/zeoraid/raidstorage/internal/replica/logcopy"
	"github.com/zeoraid/raidstorage/storagetest"
)

// A site has moved before its out-of-order tid is found. It keeps committing, and is mirrored
// completely, at the latest after the restart that the error asks for.
func TestOutOfOrderTIDThatIsFoundAfterTheStartIsMirrored(t *testing.T) {
	t.Parallel()
	for _, ahead := range []time.Duration{330 * time.Second, 24 * time.Hour} {
		for copies := 1; copies <= 2; copies++ {
			t.Run(fmt.Sprint(ahead, "/", copies), func(t *testing.T) {
				t.Parallel()
				ctx := t.Context()
				paths := append(fileWithHiddenTID(t, ahead, copies), filepath.Join(t.TempDir(), "Data.fs"))
				var register raidstorage.MemoryRegister
				for start := range 3 {
					m, err := raidstorage.Open(ctx, raidstorage.Config{Membership: &register, AutoRecover: raidstorage.AutoRecoverOff,
						Backends: []raidstorage.Backend{{Name: "a", Open: fileOpener(paths[0])}, {Name: "b", Open: fileOpener(paths[1])}}})
					if err != nil {
						t.Fatalf("start %d: %v", start, err)
					}
					err = m.Recover(ctx, "b")
					report, verifyErr := m.Verify(ctx, raidstorage.VerifyOptions{})
					err = errors.Join(err, verifyErr)
					if start == 0 && ahead > time.Hour {
						if text := fmt.Sprintf("%v %+v", err, report); !strings.Contains(text, "restart the server") {
							t.Errorf("no restart is advised: %s", text)
						}
					} else if err != nil || report.Findings != 0 {
						t.Errorf("start %d: %+v (%v)", start, report, err)
					}
					storagetest.Commit(t, m, map[raidstorage.OID]string{raidstorage.OID(100 + start): storagetest.Pickled("new")})
					if err := m.Close(); err != nil {
						t.Fatal(err)
					}
				}
				wantSameFile(t, paths[0], paths[1])
			})
		}
	}
}

// lowerTID gives a page an earlier tid than all others, in its header and in its record.
func lowerTID(log []byte, record int) {
	header := binary.BigEndian.Uint64(log[record+atTransaction:])
	log[header+1]--
	log[record+atSerial+1]--
}

// A search for what follows a page ends behind the next one, if that seems to be earlier.
func TestResumedCopySkipsNoTransactionWhoseTIDIsDamagedTwice(t *testing.T) {
	for _, damaged := range [][]int{{25}, {25, 26}, {27}} {
		t.Run(fmt.Sprint(damaged), func(t *testing.T) {
			onFirstFill(t, 2, func(t *testing.T, f *firstFill) {
				f.editPages(func(log []byte, record func(int) int) {
					for _, page := range damaged {
						lowerTID(log, record(page))
					}
				})
				ctx := t.Context()
				source, err := f.cfg.Backends[0].Open(ctx)
				wantSame(t, "open", err, nil)
				target, err := f.cfg.Backends[1].Open(ctx)
				wantSame(t, "open", err, nil)
				_, err = logcopy.AppendAll(ctx, target, 0, source.Iterate(ctx, 0, f.tids[24]))
				wantSame(t, "first part", err, nil)
				_, err = raidstorage.Copy(ctx, target, source, raidstorage.CopyOptions{})
				wantSame(t, "close", errors.Join(source.Close(), target.Close()), nil)
				wantSame(t, "the copy has failed", err != nil, true)

				f.cfg.AutoRecover = raidstorage.AutoRecoverOff
				f.start()
				wantSame(t, "the resync has failed", f.m.Recover(ctx, "b2") != nil, true)
			})
		})
	}
}

// unsteadySearch is a file in which the search for from ends too late, except in a read of headers.
type unsteadySearch struct {
	*filestorage.Storage
	from, late raidstorage.TID
}

func (s unsteadySearch) Iterate(ctx context.Context, from, through raidstorage.TID) iter.Seq2[*raidstorage.Transaction, error] {
	if from == s.from && !loadhint.ReadsHeadersOnly(ctx) {
		from = s.late
	}
	return s.Storage.Iterate(ctx, from, through)
}

// Each search leaves seek points, so the next one for the same tid can probe other transactions, and meet a damaged tid.
func TestResumedCopyDoesNotRelyOnAnEarlierSearch(t *testing.T) {
	onFirstFill(t, 1, func(t *testing.T, f *firstFill) {
		f.write(30)
		file, err := filestorage.Open(t.Context(), f.file(0), filestorage.Options{ReadOnly: true})
		wantSame(t, "open", err, nil)
		defer file.Close()
		for _, late := range []raidstorage.TID{f.tids[27], f.tids[29] + 1} {
			var got []raidstorage.TID
			for txn, err := range logcopy.Resume(t.Context(), unsteadySearch{file, f.tids[24] + 1, late}, f.tids[24], f.tids[29]) {
				wantSame(t, "iterate", err, nil)
				got = append(got, txn.TID)
			}
			wantSame(t, "transactions", fmt.Sprint(got), fmt.Sprint(f.tids[25:]))
		}
	})
}
