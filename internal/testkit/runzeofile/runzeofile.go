// Package runzeofile writes a database as runzeo does, with two records in one transaction for each blob.
// This module's storages would keep only the second.
package runzeofile

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/internal/disk/blobdir"
	"github.com/zeoraid/raidstorage/storage"
)

// The database has two revisions of one blob, and each has a file of these many bytes.
const (
	OldSize  = 10_000
	LiveSize = 300_000
)

// Write creates the database, and returns the path of the current blob.
func Write(t testing.TB, path, blobDir string) (live string) {
	t.Helper()
	const blobRecord = "\x80\x03cZODB.blob\nBlob\n.\x80\x03N."
	const rootRecord = "cpersistent.mapping\nPersistentMapping\n.(C\x08\x00\x00\x00\x00\x00\x00\x00\x01Qt." // refers to the blob
	const first = storage.TID(0x03f0_0000_0000_0000)
	w := writer{file: []byte("FS30"), current: make(map[storage.OID]int)}
	w.transaction(first, 0, rootRecord)
	var err error
	for i, size := range []int{OldSize, LiveSize} {
		tid := first + 1 + storage.TID(i)
		w.transaction(tid, 1, blobRecord, blobRecord)
		live = filepath.Join(blobDir, blobdir.File(blobdir.Bushy, 1, tid))
		err = errors.Join(err, os.MkdirAll(filepath.Dir(live), 0o700), os.WriteFile(live, []byte(strings.Repeat("x", size)), 0o400))
	}
	err = errors.Join(err, os.WriteFile(filepath.Join(blobDir, blobdir.Marker), []byte(blobdir.Bushy), 0o600), os.WriteFile(path, w.file, 0o600))
	if err != nil {
		t.Fatal(err)
	}
	return live
}

type writer struct {
	file    []byte
	current map[storage.OID]int // the positions of the current records
}

// transaction appends a transaction with the given records of one object.
func (w *writer) transaction(tid storage.TID, oid storage.OID, records ...string) {
	const headerLen = 23
	start, previous := len(w.file), w.current[oid]
	var body []byte
	for _, data := range records {
		w.current[oid] = start + headerLen + len(body)
		body = slices.Concat(body, word(oid), word(tid), word(previous), word(start), []byte{0, 0}, word(len(data)), []byte(data))
	}
	length := word(headerLen + len(body))
	w.file = slices.Concat(w.file, word(tid), length, []byte(" \x00\x00\x00\x00\x00\x00"), body, length)
}

func word[N int | storage.OID | storage.TID](n N) []byte {
	return binary.BigEndian.AppendUint64(nil, uint64(n))
}
