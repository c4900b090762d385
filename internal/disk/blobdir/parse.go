package blobdir

import (
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// cacheFolders is the number of directories in the blob cache of a ZEO client.
const cacheFolders = 997

// ParseFile returns the object to which a blob's file belongs, in either layout or in the cache of a ZEO client.
// isBlob is false if path does not look like such a file, or like its directory in the bushy layout.
func ParseFile(path string) (oid storage.OID, isBlob bool, err error) {
	parts := strings.Split(filepath.ToSlash(filepath.Clean(path)), "/")
	name, hasSuffix := strings.CutSuffix(parts[len(parts)-1], Suffix)
	if !hasSuffix {
		oid, levels := bushyFolder(parts)
		return oid, levels == 8, nil
	}
	folder := filepath.Base(filepath.Dir(path))
	if _, isTID := parseHex(name); isTID {
		oid, levels := bushyFolder(parts[:len(parts)-1])
		if levels == 8 {
			return oid, true, nil
		}
		if lawn, ok := parseHex(folder); ok && levels <= 1 {
			return storage.OID(lawn), true, nil
		}
	} else {
		number, tid, _ := strings.Cut(name, ".")
		quotient, err := strconv.ParseUint(number, 10, 64)
		if _, isTID := parseHex("0x" + tid); err != nil || !isTID || len(tid) != 16 {
			return 0, false, nil
		}
		if remainder, err := strconv.ParseUint(folder, 10, 64); err == nil && remainder < cacheFolders {
			return storage.OID(quotient*cacheFolders + remainder), true, nil
		}
	}
	return 0, true, errors.New("expected the whole path of the blob's file, because its directories hold the oid")
}

// bushyFolder returns the number that the last directories spell, and how many of them hold a byte of it.
func bushyFolder(dirs []string) (oid storage.OID, levels int) {
	for _, dir := range slices.Backward(dirs) {
		b, ok := parseHex(dir)
		if !ok || len(dir) != len("0x00") || levels == 8 {
			break
		}
		oid |= storage.OID(b) << (8 * levels)
		levels++
	}
	return oid, levels
}

func parseHex(text string) (uint64, bool) {
	digits, prefixed := strings.CutPrefix(text, "0x")
	n, err := strconv.ParseUint(digits, 16, 64)
	return n, prefixed && err == nil
}
