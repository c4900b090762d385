package raidstorage

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/zeoraid/raidstorage/internal/base/deadline"
	"github.com/zeoraid/raidstorage/internal/base/errtype"
	"github.com/zeoraid/raidstorage/internal/base/loadhint"
)

// Native backends themselves refuse to find garbage in a damaged log (rule K8). This file applies that
// rule to the other backends, and to the comparison after a pack.

// refuseBlindCollection returns an error if one of sessions would determine its own garbage although the
// mirror has known damage. A ZEO server ignores checksums and damage marks.
func (m *Mirror) refuseBlindCollection(opts PackOptions, sessions ...*session) error {
	blind := slices.ContainsFunc(sessions, func(s *session) bool { return !native(s) })
	if !opts.GC || !blind || !m.damage.any() {
		return nil
	}
	return &InvalidError{Op: "pack", Reason: "a transaction is damaged, so backends that collect garbage themselves, such as ZEO servers, " +
		`could remove objects that are in use; run "zeoraid verify -repair"`}
}

// checkKnownDamage returns an error unless s has the transactions intact that are damaged anywhere. It
// precedes a search for garbage, because a host with an older version ignores the damage mark.
func (s *session) checkKnownDamage(ctx context.Context) error {
	for from, through := range s.m.damage.ranges() {
		for _, err := range s.verified(loadhint.IgnoreBlobs(ctx), from, through) {
			if err != nil {
				return fmt.Errorf(`%w, so garbage cannot be identified safely; run "zeoraid verify -repair"`, err)
			}
			deadline.Report(ctx)
		}
	}
	return nil
}

// confirmDamage rereads transaction tid of s, and reports whether it is damaged. The status then shows it.
func (s *session) confirmDamage(ctx context.Context, tid TID) bool {
	for _, err := range s.verified(ctx, tid, tid) {
		if errtype.Is[*CorruptError](err) {
			s.noteDamage(tid, err)
			return true
		}
	}
	return false
}

// isProvenDamage reports whether transaction tid fails its checksum on one of sessions. The others must then be able to
// join, because a repair needs them.
func isProvenDamage(ctx context.Context, sessions []*session, tid TID) bool {
	return slices.ContainsFunc(sessions, func(s *session) bool { return s.confirmDamage(ctx, tid) })
}

// notePackError reports the damage that has stopped the pack of s. An encrypted record causes the same
// type of error, and is no damage.
func (s *session) notePackError(ctx context.Context, err error) {
	if corrupt, ok := errors.AsType[*CorruptError](err); ok && corrupt.TID != 0 {
		s.confirmDamage(ctx, corrupt.TID)
	}
}

// excuseIntact keeps a backend in sync if the revision that it lacks is in a transaction that is damaged on
// another one. A flipped oid invents such a revision.
func (c *packComparison) excuseIntact(ctx context.Context, sessions []*session) {
	for s, lack := range c.lacks {
		if slices.ContainsFunc(sessions, func(other *session) bool { return other != s && other.confirmDamage(ctx, lack.Others) }) {
			lack.Hint = `the transaction is damaged on another backend: run "zeoraid verify -repair"`
			c.keeps[s] = lack
			delete(c.lacks, s)
		}
	}
}
