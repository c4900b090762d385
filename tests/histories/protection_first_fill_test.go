package histories_test

// This file has the steps in which files without sums are copied as bytes.

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/call/limits"
	"github.com/zeoraid/raidstorage/internal/mirror/roster"
)

const protRereading = "reading the source of a copy again"

// protHoldUp delays the second read at its log message.
type protHoldUp struct{ slog.Handler }

func (h protHoldUp) Handle(ctx context.Context, record slog.Record) error {
	err := h.Handler.Handle(ctx, record)
	if strings.HasPrefix(record.Message, protRereading) {
		<-time.After(2 * time.Second)
	}
	return err
}

func (r *protRun) moveIn() {
	from, confirmations := len(r.soFar()), []string{"second read has confirmed"}
	if source := r.full()[0]; r.m.Status().Membership.BlobPlaces[source] == roster.PartialBlobs {
		// An earlier step has moved its blobs, so a scrub can start as soon as a copy joins (rule S12).
		confirmations = append(confirmations, "missing blobs restored on "+source)
	}
	r.fillFromForeignFiles()
	r.awaitMessage(from, confirmations...)
}

func (r *protRun) disturbMoveIn() {
	r.fillFromForeignFiles()
	protPick(r, r.commitBlobs, r.packAll, func() { r.stopOrKill(); r.start() })()
}

// fillFromForeignFiles gives one backend files like Python's, empties the others, and returns before the second read.
func (r *protRun) fillFromForeignFiles() {
	r.commitText(rotReachable, limits.MinByteCopy-1)
	r.awaitHealth()
	foreign, source := r.copyOf(r.m, filestorage.NoSync), r.full()[0]
	r.stop()
	for _, name := range r.full() {
		r.forget(name)
		// With old blobs, a backend on another host would be filled by records.
		r.remove(r.file(name)+"*", r.blobDir(name)+"/*", r.blobDir(name)+".old")
	}
	r.place(source, r.file(source), r.read(r.file(foreign)))
	r.copyVisible(r.blobDir(foreign)+"/*", r.blobDir(source))

	from, logger := len(r.soFar()), r.cfg.Logger
	r.cfg.Logger = slog.New(protHoldUp{logger.Handler()})
	r.startOrForce()
	r.cfg.Logger = logger
	r.awaitMessage(from, protRereading)
}

// awaitMessage waits for one of texts in the trace, from the given line on.
func (r *protRun) awaitMessage(from int, texts ...string) {
	r.await(func(raidstorage.Status) string {
		trace := strings.Join(r.soFar()[from:], "\n")
		if slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(trace, text) }) {
			return ""
		}
		return "the mirror has not logged: " + strings.Join(texts, ", or ")
	})
}
