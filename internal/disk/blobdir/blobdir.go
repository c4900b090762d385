// Package blobdir implements the directory layouts of Python's ZODB.blob, for storages and for
// clients that share a server's blob directory. filestorage/internal/blobstore describes the layouts.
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

	"github.com/zeoraid/raidstorage/internal/disk/portablefs"
	"github.com/zeoraid/raidstorage/storage"
)

const (
	// Marker is the file that names the layout.
	Marker = ".layout"
	// IDFile holds the unique id of the directory. Python does not write it.
	IDFile = ".raidstorage-id"
	// Bushy has a directory level for each byte of an oid.
	Bushy = "bushy"
	// Lawn has one directory for each oid.
	Lawn = "lawn"
	// Suffix is the extension of blob files.
	Suffix = ".blob"
)

// LayoutOf returns the layout of the directory at path, and whether a marker names it. It follows
// Python's auto_layout_select, which treats an unmarked directory as a lawn. But "cp blobs/*" loses
// the hidden marker, so LayoutOf also recognizes a bushy directory by its structure. With
// fs.ErrNotExist, it returns the layout for a new directory. An unknown layout is a
// *storage.InvalidError.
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
		return Bushy, false, nil // a lawn has only files below an oid
	}
	empty, err := isEmpty(path)
	if empty || err != nil {
		return Bushy, false, err
	}
	return Lawn, false, nil // the directory predates markers
}

// IsNew reports whether the directory at path is missing or unused, as an unmounted mount point is.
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

// isEmpty reports whether the directory holds only hidden files and entries of the file system.
func isEmpty(path string) (bool, error) {
	entries, err := os.ReadDir(path)
	return !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return !strings.HasPrefix(e.Name(), ".") && !portablefs.IsSystemEntry(e.Name())
	}), err
}

// Folder returns the directory of oid's blobs, relative to the blob directory.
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

// File returns the path of a revision's blob, relative to the blob directory.
func File(layout string, oid storage.OID, tid storage.TID) string {
	return filepath.Join(Folder(layout, oid), ShortHex(tid.Bytes())+Suffix)
}

// ShortHex formats an id like Python's oid_repr: it omits leading zero bytes, but keeps at least
// one byte.
func ShortHex(b [8]byte) string {
	digits := b[:]
	for len(digits) > 1 && digits[0] == 0 {
		digits = digits[1:]
	}
	return "0x" + hex.EncodeToString(digits)
}

// SumsSuffix names the file beside a Data.fs that holds the checksums of its blobs.
const SumsSuffix = ".blobsums"

// ReleasedSums is the file in a blob directory in which version 0.7 keeps those checksums.
const ReleasedSums = ".raidstorage-sums"
