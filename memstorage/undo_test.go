package memstorage_test

import (
	"errors"
	"os"
	"strconv"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// TestUndoDecidesAsFileStorageDoes replays the scripts that testdata/undo.py ran on ZODB's
// FileStorage.
func TestUndoDecidesAsFileStorageDoes(t *testing.T) {
	t.Parallel()
	script, err := os.ReadFile("testdata/undo.txt")
	if err != nil {
		t.Fatal(err)
	}
	var s *memstorage.Storage
	var tids []storage.TID
	line := 0
	for step := range strings.Lines(string(script)) {
		line++
		fields := strings.Split(strings.TrimSpace(step), "\t")
		words := strings.Fields(fields[0])
		if words[0] == "reset" {
			s, tids = memstorage.New(""), nil
			continue
		}
		tid, err := tryCommit(t, s, func(txn fullTxn) error { return perform(t, s, txn, words, tids) })
		outcome := "ok"
		if _, refused := errors.AsType[*storage.UndoError](err); refused {
			outcome = "refused"
		} else if err != nil {
			t.Fatalf("line %d: %v", line, err)
		} else {
			tids = append(tids, tid)
		}
		state := make([]string, 3)
		for i := range state {
			if state[i] = current(t, s, storage.OID(i+1)); state[i] == "" {
				state[i] = "-"
			}
		}
		if shown := strings.Join(state, " "); outcome != fields[1] || shown != fields[2] {
			t.Fatalf("line %d, %q: %s, %s instead of %s, %s", line, fields[0], outcome, shown, fields[1], fields[2])
		}
	}
}

// perform stages the operation of one script line.
func perform(t *testing.T, s *memstorage.Storage, txn fullTxn, words []string, tids []storage.TID) error {
	numbers := make([]int, len(words))
	for i, word := range words {
		numbers[i], _ = strconv.Atoi(word) // 0 if the word is not a number
	}
	if words[0] == "undo" {
		for _, n := range numbers[1:] {
			if err := txn.Undo(t.Context(), tids[n]); err != nil {
				return err
			}
		}
		return nil
	}
	oid := storage.OID(numbers[1])
	var serial storage.TID
	if history, err := s.History(t.Context(), oid, 1); err == nil {
		serial = history[0].TID
	}
	if words[0] == "delete" {
		return txn.Delete(t.Context(), oid, serial)
	}
	return txn.Store(t.Context(), oid, serial, []byte(words[2]))
}
