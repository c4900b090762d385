// Package argcheck has the checks of arguments that several storages or membership stores share. Most refuse a call that
// would succeed and do nothing, because its caller has forgotten a field, or has taken 0 for "no limit".
//
// Its tests are in tests/mirrortests/arguments_test.go.
package argcheck

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/zeoraid/raidstorage/storage"
)

// Meta returns a [*storage.InvalidError] for metadata that no storage could keep.
func Meta(meta *storage.Meta) error {
	return cmp.Or(
		length("user", meta.User),
		length("description", meta.Description),
		length("extension", meta.Extension),
		status(meta.Status),
		storage.CheckGivenTID(meta.TID),
	)
}

func length(name string, field []byte) error {
	if len(field) <= storage.MaxMetaBytes {
		return nil
	}
	reason := fmt.Sprintf("%s of %d bytes is too long: at most %d are allowed", name, len(field), storage.MaxMetaBytes)
	return &storage.InvalidError{Op: "begin", Reason: reason}
}

func status(s storage.TxnStatus) error {
	if s == 0 || s == storage.StatusNormal || s == storage.StatusPacked {
		return nil
	}
	return &storage.InvalidError{Op: "begin", Reason: fmt.Sprintf("unknown status %q", byte(s))}
}

// HistoryLimit returns a [*storage.InvalidError] unless limit is positive.
func HistoryLimit(limit int) error {
	if limit > 0 {
		return nil
	}
	return &storage.InvalidError{Op: "history", Reason: fmt.Sprintf("limit %d is not positive; math.MaxInt lists all revisions", limit)}
}

// NoteName returns a [*storage.InvalidError] unless a membership store can hold a note with that name.
func NoteName(name string) error {
	if name == "" || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz") != "" {
		return &storage.InvalidError{Op: fmt.Sprintf("note %q", name), Reason: "name must consist of lower-case letters"}
	}
	return nil
}

// PackTime returns a [*storage.InvalidError] if opts has no pack time. It accepts 0 as the last tid of an empty
// storage. It also accepts the packs to time 0 with which a mirror (Decided) and its schedule (NoWait) delete
// the files of the previous pack.
func PackTime(ctx context.Context, s storage.Storage, opts storage.PackOptions) error {
	if opts.Through != 0 || opts.Decided || opts.NoWait {
		return nil
	}
	last, err := s.LastTID(ctx)
	if err != nil || last == 0 {
		return err
	}
	return &storage.InvalidError{Op: "pack", Reason: "PackOptions.Through is not set; use TIDFromTime for a time, or MaxTID to remove all history"}
}
