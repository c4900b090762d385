package location

// A copy of a live archive can have the latest transactions without their blobs, or lack a segment that was merged
// meanwhile. An earlier state is then complete.

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/text/pointintime"
	"github.com/zeoraid/raidstorage/storage"
)

// maxStepsBack bounds the search, each step of which reads the metadata of a whole state.
const maxStepsBack = 8

// reachableDespite returns the latest time that a restore may reach despite an archive's error, or 0 if that is unknown.
func reachableDespite(err error) storage.TID {
	type partial interface {
		error
		Reachable() storage.TID
	}
	if e, ok := errors.AsType[partial](err); ok {
		return e.Reachable()
	}
	return 0
}

// MayLackFiles reports whether err can be the result of an incomplete copy of an archive.
func MayLackFiles(err error) bool {
	return errors.Is(err, archive.ErrMissingBlob) || errors.Is(err, archive.ErrDamaged)
}

// OfferComplete returns the advice to restore the latest state of a that has all its segments and blobs, after the
// restore or check of target has failed. It returns "" if target lacks none, or if it finds no such state. command
// returns the command line for that state, given its last transaction and the latest time that selects it.
func OfferComplete(ctx context.Context, a *archive.Archive, target archive.Target, failure error,
	command func(last, until storage.TID) string) string {
	check := func() (*archive.Point, error) {
		p, err := a.Resolve(ctx, target)
		if err == nil {
			_, err = p.Check(ctx)
		}
		return p, err
	}
	if MayLackFiles(failure) && reachableDespite(failure) == 0 {
		_, failure = check()
	}
	var offer string
	if errors.Is(failure, archive.ErrMissingBlob) { // one old blob may be a smaller loss than all commits since
		offer = "a restore with -allow-missing-blobs keeps every commit, but lacks those blobs; "
	}
	for range maxStepsBack {
		if target.At = reachableDespite(failure); target.At == 0 {
			break
		}
		var p *archive.Point
		if p, failure = check(); failure == nil {
			return offer + "the latest complete state is that of " + pointintime.Describe(p.TID, time.Local) +
				"; to restore it without the later commits, run: " + command(p.TID, target.At)
		}
	}
	return ""
}

// WithAt returns the arguments of a command with -at in front, and without any other -at.
func WithAt(args []string, at string) []string {
	with := []string{"-at", at}
	for i := 0; i < len(args); i++ {
		switch name, _, hasValue := strings.Cut(args[i], "="); {
		case name != "-at" && name != "--at":
			with = append(with, args[i])
		case !hasValue:
			i++
		}
	}
	return with
}
