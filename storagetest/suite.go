package storagetest

import (
	"cmp"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Fixture describes how to create the storages under test and what they
// support. Its functions report errors by failing the test that they are given.
// They are called concurrently from many tests.
type Fixture struct {
	// Open opens a new, empty, writable storage. The suite closes it.
	Open func(t testing.TB) storage.Storage

	// Reopen closes s and opens the same data again. Leave it nil if the data
	// does not survive Close.
	Reopen func(t testing.TB, s storage.Storage) storage.Storage

	// Second opens another handle on the data of s, which stays open. It is
	// required if Capabilities includes Notifier.
	Second func(t testing.TB, s storage.Storage) storage.Storage

	// ReadOnly closes s and opens the same data read-only. Leave it nil if the
	// storage has no read-only mode.
	ReadOnly func(t testing.TB, s storage.Storage) storage.Storage

	// Capabilities is the set of optional interfaces that the storage has.
	Capabilities Capability

	// Timeout is how long a case waits for an expected event before it fails.
	// A call that ignores its context fails the case a few seconds later. The
	// default is one minute.
	Timeout time.Duration
}

// validate reports all problems of the fixture.
func (f Fixture) validate() error {
	var errs []error
	if f.Open == nil {
		errs = append(errs, &storage.InvalidError{Op: "fixture", Reason: "Open is nil"})
	}
	if f.Capabilities.Has(Notifier) && f.Second == nil {
		errs = append(errs, &storage.InvalidError{Op: "fixture", Reason: "Notifier needs Second"})
	}
	if unknown := f.Capabilities &^ All; unknown != 0 {
		errs = append(errs, &storage.InvalidError{Op: "fixture", Reason: "unknown capabilities"})
	}
	return errors.Join(errs...)
}

// Case is one rule of the storage contract, with the test that checks it.
type Case struct {
	Subject string // the part of the contract: "read", "commit", "undo", ...
	Name    string // the rule, as a sentence
	// Run opens storages with the case's fixture and tests them.
	Run func(t testing.TB)
}

// Run tests the fixture's storages against the entire contract. Each case runs
// as a parallel subtest named Subject/Name.
func Run(t *testing.T, f Fixture) {
	t.Helper()
	if err := f.validate(); err != nil {
		t.Fatal(err)
	}
	bySubject := map[string][]Case{}
	var subjects []string
	for _, c := range f.Cases() {
		if len(bySubject[c.Subject]) == 0 {
			subjects = append(subjects, c.Subject)
		}
		bySubject[c.Subject] = append(bySubject[c.Subject], c)
	}
	for _, subject := range subjects {
		t.Run(subject, func(t *testing.T) {
			t.Parallel()
			for _, c := range bySubject[subject] {
				t.Run(c.Name, func(t *testing.T) {
					t.Parallel()
					c.Run(t)
				})
			}
		})
	}
}

// Cases returns the cases that apply to the fixture's storages. Use it to run
// them without [Run], for example to check that a broken storage fails.
func (f Fixture) Cases() []Case {
	var cases []Case
	for _, r := range rules() {
		if !r.applies(f) {
			continue
		}
		cases = append(cases, Case{Subject: r.subject, Name: r.name, Run: func(t testing.TB) {
			t.Helper()
			runBounded(t, f.timeout(), func(t testing.TB) { r.run(newEnv(t, f)) })
		}})
	}
	return cases
}

// needs describes the fixtures to which a rule applies.
type needs struct {
	has      Capability // all of these capabilities
	lacks    Capability // none of these
	reopen   bool
	readOnly bool
}

// rule is a Case that is not yet bound to a fixture.
type rule struct {
	subject string
	name    string
	needs   needs
	run     func(e *env)
}

func (r rule) applies(f Fixture) bool {
	switch {
	case f.Capabilities&r.needs.has != r.needs.has, f.Capabilities&r.needs.lacks != 0:
		return false
	case r.needs.reopen && f.Reopen == nil, r.needs.readOnly && f.ReadOnly == nil:
		return false
	}
	return true
}

// rules returns all rules, subject by subject.
func rules() []rule {
	var all []rule
	for _, subject := range [][]rule{
		capabilityRules(), readRules(), oidRules(), conflictRules(), commitRules(), stateRules(), lockRules(), startFinishRules(), prevalidationRules(),
		tidRules(), metaRules(), iterateRules(), restoreRules(), undoRules(), undoLogRules(), historyRules(),
		blobRules(), recordRules(), truncateRules(), notifyRules(), packRules(), garbageRules(), decidedPackRules(), keptRules(), stagedRules(), estimateRules(),
		txRules(), concurrentRules(), contextRules(), closeRules(), reopenRules(),
	} {
		all = append(all, subject...)
	}
	return all
}

// subject gives each rule its subject and the needs that all of them share.
func subject(name string, shared needs, rules ...rule) []rule {
	for i := range rules {
		rules[i].subject = name
		rules[i].needs.has |= shared.has
		rules[i].needs.lacks |= shared.lacks
		rules[i].needs.reopen = rules[i].needs.reopen || shared.reopen
		rules[i].needs.readOnly = rules[i].needs.readOnly || shared.readOnly
	}
	return rules
}

const defaultTimeout = time.Minute

func (f Fixture) timeout() time.Duration { return cmp.Or(f.Timeout, defaultTimeout) }

func newEnv(t testing.TB, f Fixture) *env {
	t.Helper()
	if err := f.validate(); err != nil {
		t.Fatal(err)
	}
	timeout := f.timeout()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	e := &env{TB: t, f: f, timeout: timeout, ctx: ctx}
	e.s = e.open()
	return e
}
