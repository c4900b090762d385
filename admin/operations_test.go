package admin_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/storagetest"
)

func TestDisableAndRecover(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	lines := r.must(admin.OpDisable, admin.Request{Backend: "a", Reason: "new disk"})
	if first := lines[0]; first.Type != admin.TypeBegin || first.Mirror != "main" || first.Backend != "a" || first.Op != admin.OpDisable || first.Joined {
		t.Errorf("first line %+v", first)
	}
	if r.state("a") != raidstorage.StateDisabled || r.mirror.Status().Backends[0].Reason != "new disk" {
		t.Errorf("after disable: %+v", r.mirror.Status().Backends[0])
	}
	r.commit(r.mirror, "two")
	r.must(admin.OpRecover, admin.Request{Backend: "a", Wait: true})
	if got := r.state("a"); got != raidstorage.StateInSync {
		t.Errorf("after recover: %v", got)
	}
	lines = r.must(admin.OpRecover, admin.Request{Backend: "a", Wait: true})
	if end := lines[len(lines)-1]; end.Text != "a is in sync" || end.GoesOn {
		t.Errorf("of one that is in sync: %+v", end)
	}
}

func TestDemoteAndPromote(t *testing.T) {
	t.Parallel()
	synctest.Test(t, demoteAndPromote)
}

func demoteAndPromote(t *testing.T) {
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	lines := r.must(admin.OpDemote, admin.Request{Backend: "b"})
	if end := lines[len(lines)-1]; end.Text != "b is demoted and no longer counts toward the write quorum" {
		t.Errorf("the end is %+v", end)
	}
	last := r.commit(r.mirror, "two")
	synctest.Wait()
	if got := r.mirror.Status().Backends[1].LastTID; got != last {
		t.Errorf("the async backend has replicated up to %v, want %v", got, last)
	}
	st, err := r.client.Status(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if b := st.Mirrors[0].Backends[1]; b.Role != "async" || b.Configured != "full" || b.State != "following" || b.LagTransactions != 0 || b.LagBytes != 0 || b.Hint != "" {
		t.Errorf("the demoted backend has the status %+v, want async and following without lag", b)
	}
	if role := st.Mirrors[0].Membership.Roles["b"]; role.Actual != raidstorage.RoleAsync {
		t.Errorf("by the record it is %+v", role)
	}
	lines = r.do(admin.OpDemote, admin.Request{Backend: "a"})
	if f := lines[len(lines)-1].Failure; f == nil || f.Kind != admin.KindUnavailable {
		t.Errorf("demoting the last one: %+v", f)
	}
	lines = r.must(admin.OpRecover, admin.Request{Backend: "b", Wait: true})
	if end := lines[len(lines)-1]; end.Text != "b is ready (role: async)" {
		t.Errorf("the end is %+v", end)
	}
	lines = r.must(admin.OpPromote, admin.Request{Backend: "b", Wait: true})
	if end := lines[len(lines)-1]; end.Text != "b is now a full backend and in sync" || r.state("b") != raidstorage.StateInSync {
		t.Errorf("the end is %+v", end)
	}
}

// Refusals are reported even without Wait, if the operation fails within a second.
func TestRefusedOperationsIncludeAHint(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.commit(r.mirror, "one")
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		end := func(op admin.Op, q admin.Request) admin.Message {
			lines := r.do(op, q)
			return lines[len(lines)-1]
		}
		if m := end(admin.OpDisable, admin.Request{Backend: "b"}); m.Failure == nil || m.Failure.Kind != admin.KindUnavailable || m.Failure.Hint == "" {
			t.Errorf("disabling the last one: %+v", m.Failure)
		}
		r.commit(r.stores["a"], "astray")
		m := end(admin.OpRecover, admin.Request{Backend: "a"})
		if m.Failure == nil || m.Failure.Kind != admin.KindDiverged || !strings.Contains(m.Failure.Hint, "zeoraid recover a -rollback") {
			t.Errorf("a diverged one: %+v", m.Failure)
		}
		st, err := r.client.Status(t.Context())
		if err != nil || !strings.Contains(st.Mirrors[0].Backends[0].Hint, "zeoraid recover a -rollback -wait") {
			t.Errorf("the status suggests a recovery that is refused again: %+v (%v)", st, err)
		}
		r.must(admin.OpRecover, admin.Request{Backend: "a", Rollback: true, Full: true})
		if got := r.state("a"); got != raidstorage.StateInSync {
			t.Errorf("after the rollback: %v", got)
		}
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		r.whenOpened(func(_ string, f *storagetest.FaultyStorage) { f.CutOff() })
		if m := end(admin.OpRecover, admin.Request{Backend: "a", Wait: true}); m.Failure == nil || m.Failure.Kind != admin.KindFailed || m.Failure.Text != m.Text {
			t.Errorf("one that does not answer: %+v", m)
		}
	})
}

// TestProgress checks the progress of recoveries and packs that the test blocks.
func TestProgress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		for i := range 9 {
			r.commit(r.mirror, storagetest.Pickled(fmt.Sprint(i)))
		}
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		r.commit(r.mirror, storagetest.Pickled("10"))
		r.whenOpened(func(_ string, f *storagetest.FaultyStorage) {
			f.Inject(storagetest.Fault{Call: storagetest.CallRestore, Kind: storagetest.Observe, Delay: time.Minute})
		})
		var recovery *admin.Recovery
		for _, m := range r.must(admin.OpRecover, admin.Request{Backend: "a", Wait: true}) {
			if m.Recovery != nil {
				recovery = m.Recovery
			}
		}
		if recovery == nil || recovery.Backend != "a" || recovery.Target != admin.TID(r.mirror.Status().LastTID) {
			t.Errorf("recovery %+v", recovery)
		}
		for _, name := range []string{"a", "b"} {
			for _, call := range []storagetest.Call{storagetest.CallStagePack, storagetest.CallSwitch} {
				r.backend(name).Inject(storagetest.Fault{Call: call, Kind: storagetest.Observe, Delay: time.Minute})
			}
		}
		var phases []string
		for _, m := range r.must(admin.OpPack, admin.Request{}) {
			if m.Pack != nil && (len(phases) == 0 || phases[len(phases)-1] != m.Pack.Phase) {
				phases = append(phases, m.Pack.Phase)
			}
		}
		if !slices.Contains(phases, string(raidstorage.PackPacking)) {
			t.Errorf("phases of the pack: %v", phases)
		}
	})
}

// hang blocks the recovery of backend a until the returned storage is released.
func (r *rig) hang() *storagetest.FaultyStorage {
	r.t.Helper()
	r.must(admin.OpDisable, admin.Request{Backend: "a"})
	r.commit(r.mirror, "more")
	opened := make(chan *storagetest.FaultyStorage, 1)
	r.whenOpened(func(_ string, f *storagetest.FaultyStorage) {
		f.Inject(storagetest.Fault{Call: storagetest.CallIterate, Kind: storagetest.Hang, Times: 1})
		opened <- f
	})
	if lines := r.must(admin.OpRecover, admin.Request{Backend: "a"}); !lines[len(lines)-1].GoesOn {
		r.t.Fatalf("the recovery has ended: %+v", lines)
	}
	f := <-opened
	if err := f.WaitFor(r.t.Context(), storagetest.CallIterate, 1); err != nil {
		r.t.Fatal(err)
	}
	return f
}

func TestRecoveryContinuesAfterItsClientDisconnects(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		start := time.Now()
		f := r.hang()
		if took := time.Since(start); took != time.Second {
			t.Errorf("the answer took %v", took)
		}
		// Another client joins the operation, and disconnects.
		ctx, cancel := context.WithCancel(t.Context())
		var joined, alive int
		_, err := r.client.Do(ctx, "main", admin.OpRecover, admin.Request{Backend: "a", Wait: true}, func(m admin.Message) {
			switch {
			case m.Joined:
				joined++
			case m.Type == admin.TypeProgress:
				if alive++; alive == 30 { // longer than the read timeout for requests
					cancel()
				}
			}
		})
		if !errors.Is(err, context.Canceled) || joined != 1 {
			t.Errorf("joined %d times: %v", joined, err)
		}
		// A request with different options cannot join.
		other := r.do(admin.OpRecover, admin.Request{Backend: "a", Wait: true, Rollback: true})
		if len(other) != 1 || other[0].Failure == nil || other[0].Failure.Kind != admin.KindBusy {
			t.Errorf("another request: %+v", other)
		}
		f.Release()
		synctest.Wait()
		if got := r.state("a"); got != raidstorage.StateInSync {
			t.Errorf("a is %v", got)
		}
	})
}

func TestShutdownCancelsRecoveries(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.hang()
		end := make(chan *admin.Message, 1)
		go func() {
			m, err := r.client.Do(t.Context(), "main", admin.OpRecover, admin.Request{Backend: "a", Wait: true}, nil)
			if err != nil {
				t.Error(err)
			}
			end <- m
		}()
		synctest.Wait()
		if err := r.server.Shutdown(t.Context()); err != nil {
			t.Errorf("Shutdown: %v", err)
		}
		if m := <-end; m == nil || m.Failure == nil || m.Failure.Kind != admin.KindClosed {
			t.Errorf("the client received %+v, want a failure of kind KindClosed", m)
		}
		if err := <-r.ended; err != nil {
			t.Errorf("Serve: %v", err)
		}
		synctest.Wait()
		if got := r.state("a"); got != raidstorage.StateFailed {
			t.Errorf("a is %v", got)
		}
	})
}

func TestVerificationReportsDifferences(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	report := &admin.Report{Verify: admin.Verify{Phase: "objects", Objects: 2, Findings: 1, OID: 7}, Backends: []string{"a", "b"},
		Listed: []admin.Finding{{Backend: "a", Kind: "object differs", OID: 7, TID: 9, Wrong: true, Text: "it differs"}}, Degraded: []string{"a"}}
	var request admin.Request
	r.server.SetVerifier(func(_ context.Context, m *raidstorage.Mirror, q admin.Request, progress func(admin.Verify)) (*admin.Report, error) {
		request = q
		progress(admin.Verify{Phase: "log", Transactions: 1})
		progress(admin.Verify{Phase: "log", Transactions: 2})
		return report, nil
	})
	q := admin.Request{Blobs: true, KeepAll: true, BytesPerSecond: 1 << 20}
	lines := r.do(admin.OpVerify, q)
	if request != q {
		t.Errorf("asked for %+v", request)
	}
	end := lines[len(lines)-1]
	if end.Failure == nil || end.Failure.Kind != admin.KindDifferent || end.Failure.Hint == "" {
		t.Errorf("failure %+v", end.Failure)
	}
	if diff := cmp.Diff(end.Report, report); diff != "" {
		t.Errorf("report (got, want):\n%s", diff)
	}
	r.server.SetVerifier(func(context.Context, *raidstorage.Mirror, admin.Request, func(admin.Verify)) (*admin.Report, error) {
		return &admin.Report{}, nil
	})
	r.must(admin.OpVerify, admin.Request{})
}

// A lost blob causes a finding for each backend, although the backends do not differ.
func TestVerificationReportsLostBlobs(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	lost := &admin.LostBlobs{Count: 1, Text: "a blob is lost: object 5"}
	for findings, want := range map[int64]string{2: "the backends are identical, but a blob is lost: object 5", 3: "the backends differ: 3 findings"} {
		r.server.SetVerifier(func(context.Context, *raidstorage.Mirror, admin.Request, func(admin.Verify)) (*admin.Report, error) {
			return &admin.Report{Verify: admin.Verify{Findings: findings}, Backends: []string{"a", "b"}, LostBlobs: lost}, nil
		})
		lines := r.do(admin.OpVerify, admin.Request{})
		if f := lines[len(lines)-1].Failure; f == nil || f.Text != want {
			t.Errorf("%+v, want %q", f, want)
		}
	}
}

func TestVerificationStopsWhenItsClientDisconnects(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		var ended error
		r.server.SetVerifier(func(ctx context.Context, _ *raidstorage.Mirror, _ admin.Request, progress func(admin.Verify)) (*admin.Report, error) {
			for i := range int64(1000) { // reporting must not block without a reader
				progress(admin.Verify{Transactions: i})
			}
			<-ctx.Done()
			ended = ctx.Err()
			return nil, ended
		})
		ctx, cancel := context.WithCancel(t.Context())
		var last int64
		_, err := r.client.Do(ctx, "main", admin.OpVerify, admin.Request{}, func(m admin.Message) {
			if m.Verify != nil {
				if last = m.Verify.Transactions; last == 999 {
					second := r.do(admin.OpVerify, admin.Request{})
					if f := second[0].Failure; f == nil || f.Kind != admin.KindBusy {
						t.Errorf("a second one: %+v", second)
					}
					cancel()
				}
			}
		})
		synctest.Wait()
		if !errors.Is(err, context.Canceled) || !errors.Is(ended, context.Canceled) {
			t.Errorf("the client got %v, the verification %v", err, ended)
		}
		if _, page := r.ask("GET", "/", ""); !strings.Contains(page, "Verification canceled") {
			t.Errorf("the page does not show that the verification was canceled:\n%s", page)
		}
	})
}

func TestDetachedVerificationRunsUntilItIsCanceled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.commit(r.mirror, "one")
		r.must(admin.OpVerify, admin.Request{})
		r.backend("a").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, Times: 1})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := r.client.Do(ctx, "main", admin.OpVerify, admin.Request{Detach: true}, nil); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		synctest.Wait()
		if r.server.Status().Mirrors[0].Verify == nil {
			t.Fatal("the verification has ended with its client")
		}
		if _, page := r.ask("GET", "/?view=verification", ""); !strings.Contains(page, "Stop the verification") {
			t.Errorf("the page cannot stop it:\n%s", page)
		}
		for _, want := range []string{"the verification was canceled", "no detached verification is running"} {
			if lines := r.must(admin.OpVerify, admin.Request{Cancel: true}); lines[len(lines)-1].Text != want {
				t.Errorf("%+v, want %q", lines, want)
			}
			synctest.Wait()
		}
		if page := r.page(); !strings.Contains(page, "Verification canceled<") {
			t.Errorf("the events lack the cancellation:\n%s", page)
		}
		for _, unfinished := range []bool{true, false} {
			if _, page := r.ask("GET", "/?view=verification", ""); strings.Contains(page, "did not finish") != unfinished {
				t.Errorf("unfinished is %v, but the page shows:\n%s", unfinished, page)
			}
			r.backend("a").Release()
			r.must(admin.OpVerify, admin.Request{})
		}
	})
}

func TestThePageCannotStopTheVerificationOfACommand(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		r.commit(r.mirror, "one")
		r.backend("a").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Hang, Times: 1})
		ended := make(chan []admin.Message)
		go func() { ended <- r.do(admin.OpVerify, admin.Request{}) }()
		synctest.Wait()
		_, page := r.ask("GET", "/?view=verification", "")
		if !strings.Contains(page, "Verifying") || strings.Contains(page, "Stop the verification") {
			t.Errorf("the page shows:\n%s", page)
		}
		r.must(admin.OpVerify, admin.Request{Cancel: true})
		synctest.Wait()
		r.backend("a").Release()
		if lines := <-ended; lines[len(lines)-1].Failure != nil {
			t.Errorf("the command ends with %+v", lines[len(lines)-1])
		}
	})
}

func TestDisableThatTimesOutNamesTheCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		txn, err := voteAs(t, r.mirror, "", "", 0, 0, "one")
		if err != nil {
			t.Fatal(err)
		}
		defer txn.Abort(t.Context())
		lines := r.do(admin.OpDisable, admin.Request{Backend: "a"})
		f := lines[len(lines)-1].Failure
		if f == nil || !strings.HasPrefix(f.Text, "a commit in progress did not finish") || !strings.Contains(f.Hint, "zeoraid clients") {
			t.Errorf("%#v", f)
		}
		if state := r.state("a"); state != raidstorage.StateInSync {
			t.Errorf("the backend is %v", state)
		}
	})
}

func TestVerifyComparesTheBackends(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	r.commit(r.mirror, "one")
	tid := r.commit(r.mirror, "two")
	lines := r.must(admin.OpVerify, admin.Request{})
	report := lines[len(lines)-1].Report
	if report == nil || report.Transactions != 2 || report.Objects != 1 || report.Findings != 0 || !slices.Equal(report.Backends, []string{"a", "b"}) {
		t.Errorf("of equal backends: %+v", report)
	}
	r.backend("a").Inject(storagetest.Fault{Call: storagetest.CallNext, Kind: storagetest.Corrupt})
	lines = r.do(admin.OpVerify, admin.Request{KeepAll: true})
	end := lines[len(lines)-1]
	if end.Failure == nil || end.Failure.Kind != admin.KindDifferent || end.Report == nil || end.Report.Findings == 0 || len(end.Report.Listed) == 0 {
		t.Fatalf("of different ones: %+v, %+v", end.Failure, end.Report)
	}
	if f := end.Report.Listed[0]; f.Text == "" || f.TID == 0 || f.TID > admin.TID(tid) {
		t.Errorf("finding %+v", f)
	}
	if got := r.state("a"); got != raidstorage.StateInSync {
		t.Errorf("with KeepAll a is %v", got)
	}
	r.must(admin.OpDisable, admin.Request{Backend: "a"})
	lines = r.must(admin.OpVerify, admin.Request{})
	if end := lines[len(lines)-1]; !strings.HasPrefix(end.Text, "only b is in sync") {
		t.Errorf("with one backend: %q", end.Text)
	}
}

// Commands in hints are quoted for the shell, whatever the backend's name.
func TestCommandsInHintsCanBeTyped(t *testing.T) {
	t.Parallel()
	const name, typed = "disk (new)", "zeoraid recover 'disk (new)' -"
	r := newRig(t, nil)
	r.server.SetVerifier(func(context.Context, *raidstorage.Mirror, admin.Request, func(admin.Verify)) (*admin.Report, error) {
		return &admin.Report{Verify: admin.Verify{Findings: 1}, Backends: []string{"a", name}, Degraded: []string{name}}, nil
	})
	lines := r.do(admin.OpVerify, admin.Request{})
	for _, hint := range []string{
		lines[len(lines)-1].Failure.Hint,
		admin.HintOf(&raidstorage.DivergedError{Backend: name}),
		admin.HintOf(&raidstorage.DivergedError{Backend: name, Common: 1, First: 2}),
	} {
		if !strings.Contains(hint, typed) {
			t.Errorf("the hint lacks %q: %s", typed, hint)
		}
	}
}

// An interrupted operation reports the real cause, not a server shutdown.
func TestInterruptedOperationReportsTheCause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, nil)
		f := r.hang()
		end := make(chan *admin.Message, 1)
		go func() {
			m, err := r.client.Do(t.Context(), "main", admin.OpRecover, admin.Request{Backend: "a", Wait: true}, nil)
			if err != nil {
				t.Error(err)
			}
			end <- m
		}()
		synctest.Wait()
		r.must(admin.OpDisable, admin.Request{Backend: "a"})
		f.Release()
		if m := <-end; m.Failure == nil || strings.Contains(m.Failure.Hint, "the server is shutting down") {
			t.Errorf("the interrupted recovery reported %+v, want a failure that does not blame a shutdown", m.Failure)
		}
	})
}

// If the membership store fails, a hint to recover a backend would not help.
func TestMembershipStoreFailureDoesNotSuggestARecovery(t *testing.T) {
	t.Parallel()
	if hint := admin.HintOf(&raidstorage.UnavailableError{Err: errors.New("register: no space left on device")}); hint != "" {
		t.Errorf("the hint is %s", hint)
	}
}

// reload requests a reload, and returns the final message.
func (r *rig) reload(dryRun bool) *admin.Message {
	r.t.Helper()
	end, err := r.client.Reload(r.t.Context(), dryRun, nil)
	if err != nil {
		r.t.Fatal(err)
	}
	return end
}

func TestReloadReportsChangesAndRefusalReasons(t *testing.T) {
	t.Parallel()
	var request []bool
	difference := []string{"mirror main: add member 3"}
	var refusal error
	r := newRig(t, func(c *admin.Config) {
		c.Reload = func(_ context.Context, dryRun bool) ([]string, error) {
			request = append(request, dryRun)
			return difference, refusal
		}
	})
	for _, dryRun := range []bool{true, false} {
		if end := r.reload(dryRun); end.Failure != nil || end.Op != admin.OpReload || !slices.Equal(end.Difference, difference) {
			t.Errorf("dry run %v: %+v", dryRun, end)
		}
	}
	refusal = &raidstorage.UnavailableError{InSync: 1, Need: 2}
	end := r.reload(false)
	if end.Failure == nil || end.Failure.Kind != admin.KindUnavailable || !slices.Equal(end.Difference, difference) {
		t.Errorf("the reload returned %+v, want a failure of kind KindUnavailable with the differences", end)
	}
	difference, refusal = nil, nil
	if end := r.reload(false); end.Failure != nil || end.Text != "no changes" {
		t.Errorf("the reload returned %+v, want no changes", end)
	}
	if !slices.Equal(request, []bool{true, false, false, false}) {
		t.Errorf("the reloads had the dry-run flags %v, want true for the first of four calls only", request)
	}
}

func TestReloadIsRefusedWhereThereIsNothingToReload(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	if end := r.reload(true); end.Failure == nil || end.Failure.Kind != admin.KindUnsupported {
		t.Errorf("the reload returned %+v, want a failure of kind KindUnsupported", end)
	}
	for body, want := range map[string]int{`{"dry_run":1}`: http.StatusBadRequest, `{"backend":"a"}`: http.StatusBadRequest} {
		q, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://127.0.0.1:8180/reload", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Content-Type", "application/json")
		answer, err := r.client.HTTP.Do(q)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode != want {
			t.Errorf("%s: %s", body, answer.Status)
		}
	}
	if f := r.do(admin.OpVerify, admin.Request{DryRun: true})[0].Failure; f == nil || f.Kind != admin.KindInvalid {
		t.Errorf("a dry run of a verification: %v", f)
	}
}

// A slow reload reports progress, and Shutdown cancels it.
func TestSlowReloadReportsProgressAndStopsAtShutdown(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, func(c *admin.Config) {
			c.Reload = func(ctx context.Context, _ bool) ([]string, error) {
				select {
				case <-time.After(time.Minute):
					return []string{"x"}, nil
				case <-ctx.Done():
					return nil, ctx.Err()
				}
			}
		})
		var lines []admin.Message
		end, err := r.client.Reload(t.Context(), false, func(m admin.Message) { lines = append(lines, m) })
		if err != nil || end.Failure != nil || len(lines) < 10 {
			t.Errorf("%d lines, %+v, %v", len(lines), end, err)
		}
		ended := make(chan *admin.Message, 1)
		go func() {
			end, err := r.client.Reload(t.Context(), false, nil)
			if err != nil && !errors.Is(err, context.Canceled) {
				t.Error(err)
			}
			ended <- end
		}()
		synctest.Wait()
		if err := r.server.Shutdown(t.Context()); err != nil {
			t.Error(err)
		}
		if end := <-ended; end == nil || end.Failure == nil || end.Failure.Kind != admin.KindClosed {
			t.Errorf("the operation ended with %+v, want a failure of kind KindClosed", end)
		}
	})
}

// A reload in progress has already read the file. Another request must not get its result, because
// the file may have been edited since.
func TestAReloadDoesNotJoinAnother(t *testing.T) {
	t.Parallel()
	begun, end := make(chan bool), make(chan bool)
	r := newRig(t, func(c *admin.Config) {
		c.Reload = func(context.Context, bool) ([]string, error) {
			begun <- true
			<-end
			return []string{"x"}, nil
		}
	})
	for _, dryRun := range []bool{true, false} {
		first := make(chan error, 1)
		go func() {
			_, err := r.client.Reload(t.Context(), dryRun, nil)
			first <- err
		}()
		<-begun
		second, err := r.client.Reload(t.Context(), dryRun, nil)
		if err != nil || second.Failure == nil || second.Failure.Kind != admin.KindBusy {
			t.Errorf("dry run %v: %+v, %v", dryRun, second, err)
		}
		end <- true
		if err := <-first; err != nil {
			t.Error(err)
		}
	}
}
