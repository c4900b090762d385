// Package blobdir knows how Python's ZODB.blob lays out the files of blobs, for those who
// keep them and for those who share the directory of a server. See the comment in
// filestorage/blobdir.go.
package blobdir

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

const (
	// Marker is the file with the name of the layout.
	Marker = ".layout"
	// Bushy has a directory level for each byte of an oid.
	Bushy = "bushy"
	// Lawn has one directory for each oid.
	Lawn = "lawn"
	// Suffix ends the names of blobs.
	Suffix = ".blob"
)

// LayoutOf finds out the layout of the directory at path, by the rules of Python's
// auto_layout_select, and whether the marker says so. One without a marker is a lawn for
// Python; but the marker is a hidden file, which gets lost where a directory is copied by
// "cp blobs/*", so what only bushy ones have counts here. With fs.ErrNotExist it is
// the one that a new directory gets. *storage.InvalidError for an unknown layout.
func LayoutOf(path string) (layout string, marked bool, err error) {
	b, err := os.ReadFile(filepath.Join(path, Marker))
	if err == nil {
		layout = string(bytes.TrimSpace(b))
		if layout != Bushy && layout != Lawn {
			return "", true, &storage.InvalidError{Op: "open blob directory " + path, Reason: fmt.Sprintf("unknown layout %q", layout)}
		}
		return layout, true, nil
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return "", false, err
	}
	if info, err := os.Stat(filepath.Join(path, "0x00", "0x00")); err == nil && info.IsDir() {
		return Bushy, false, nil // in a lawn there are only files below an oid
	}
	empty, err := isEmpty(path)
	if empty || err != nil {
		return Bushy, false, err
	}
	return Lawn, false, nil // it is older than the marker
}

// IsNew tells whether the directory at path is not there, or was never used: what is mounted
// there may be missing.
func IsNew(path string) (bool, error) {
	if _, err := os.Lstat(filepath.Join(path, Marker)); !errors.Is(err, fs.ErrNotExist) {
		return false, err
	}
	empty, err := isEmpty(path)
	if errors.Is(err, fs.ErrNotExist) {
		return true, nil
	}
	return empty, err
}

// isEmpty tells whether there is nothing in the directory but hidden files, and what a new
// volume has.
func isEmpty(path string) (bool, error) {
	entries, err := os.ReadDir(path)
	return !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return !strings.HasPrefix(e.Name(), ".") && e.Name() != "lost+found"
	}), err
}

// Folder returns the path of the directory with oid's blobs, relative to the blob
// directory.
func Folder(layout string, oid storage.OID) string {
	b := oid.Bytes()
	if layout == Lawn {
		return ShortHex(b)
	}
	name := make([]byte, 0, len(b)*len("0x00/"))
	for i := range b {
		if i > 0 {
			name = append(name, filepath.Separator)
		}
		name = append(name, '0', 'x')
		name = hex.AppendEncode(name, b[i:i+1])
	}
	return string(name)
}

// File returns the path of the blob of the revision of oid that tid wrote, likewise.
func File(layout string, oid storage.OID, tid storage.TID) string {
	return filepath.Join(Folder(layout, oid), ShortHex(tid.Bytes())+Suffix)
}

// ShortHex is Python's oid_repr: without leading zero bytes, but for the last.
func ShortHex(b [8]byte) string {
	digits := b[:]
	for len(digits) > 1 && digits[0] == 0 {
		digits = digits[1:]
	}
	return "0x" + hex.EncodeToString(digits)
}
