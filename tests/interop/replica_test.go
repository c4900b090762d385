//go:build interop

package interop_test

import (
	"context"
	"fmt"
	"io"
	"os/exec"
	"testing"
	"time"
)

// serveWithRunzeo serves a mirror of the given sections and a new runzeo, which has the given role.
func serveWithRunzeo(ctx context.Context, t *testing.T, role, sections string) (*raid, *runzeo) {
	backend := newRunzeo(t, t.TempDir())
	backend.start(ctx, t)
	return startRaid(ctx, t, fmt.Sprintf("<zeo>\n address 127.0.0.1:0\n</zeo>\n<admin>\n address 127.0.0.1:0\n</admin>\n"+
		"<raidstorage 1>\n state-dir %s\n%s<zeoclient python>\n role %s\n server %s\n</zeoclient>\n</raidstorage>\n",
		t.TempDir(), sections, role, backend.address)), backend
}

func TestReadersOfARunzeoReplicaSeeChanges(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	server, async := serveWithRunzeo(ctx, t, "async", fmt.Sprintf("<filestorage file>\n path %s/Data.fs\n</filestorage>\n", t.TempDir()))
	copied := newRunzeo(t, t.TempDir())
	copied.start(ctx, t)
	go io.Copy(io.Discard, start(t, exec.CommandContext(ctx, server.program, "copy", "-follow", server.zeo, copied.address)).stdout)
	pythonOutput(ctx, t, "replica.py", "read", t.TempDir(), server.zeo, async.address, copied.address)
}

func TestARunzeoReplicaCanBePackedBetweenTheUndoAndTheRedoOfAnUpload(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	server, async := serveWithRunzeo(ctx, t, "async", fmt.Sprintf("<filestorage file>\n path %s/Data.fs\n blob-dir %[1]s/blobs\n</filestorage>\n", t.TempDir()))
	pythonOutput(ctx, t, "replica.py", "redo", t.TempDir(), server.zeo, async.address)
}

func TestAPackOfTheMirrorLeavesARunzeoReplicaWhatALateUndoHasBroughtBack(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	server, async := serveWithRunzeo(ctx, t, "async", fmt.Sprintf("<filestorage file>\n path %s/Data.fs\n blob-dir %[1]s/blobs\n</filestorage>\n", t.TempDir()))
	pythonOutput(ctx, t, "replica.py", "late", t.TempDir(), server.zeo, async.address)
}

func TestUndoLogOfARunzeoBackendKeepsKeysThatAreNamedLikeItsFields(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	server, backend := serveWithRunzeo(ctx, t, "full", "")
	pythonOutput(ctx, t, "replica.py", "keys", t.TempDir(), server.zeo, backend.address)
}

func TestRunzeoBackendKeepsBothRecordsOfADoubleUndo(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	server, _ := serveWithRunzeo(ctx, t, "full", "")
	pythonOutput(ctx, t, "replica.py", "restore", t.TempDir(), server.zeo)
}
