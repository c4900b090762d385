package archive_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
	"github.com/zeoraid/raidstorage/storage"
	"github.com/zeoraid/raidstorage/storagetest"
)

// fillPart commits enough blobs to end a part of a base.
func (s *site) fillPart(n int) storage.TID {
	const blobs = 2048
	pass(time.Second)
	return storagetest.Transact(s, s.db, storage.Meta{}, func(txn storage.Txn) error {
		for i := range blobs {
			oid := storage.OID(10 + n*blobs + i)
			if err := storage.StoreBlob(s.Context(), txn, oid, 0, []byte(blobRecord), strings.NewReader(fmt.Sprint("blob ", n))); err != nil {
				return err
			}
		}
		return nil
	})
}

// failPart makes the uploads of one part of a base fail.
func (s *site) failPart(index int, err error) {
	s.store.setHook(func(op, key string) error {
		if op == "put" && strings.Contains(key, fmt.Sprintf("/%06d-", index)) {
			return err
		}
		return nil
	})
}

// restartDuringFirstBase interrupts a base of db before its first part, and returns the warnings of the next run.
func (s *site) restartDuringFirstBase(db storage.Storage) string {
	s.failPart(0, errStore)
	s.fails(s.sync(db, "site"), errStore, "")
	s.store.setHook(nil)
	var log testutil.Buffer
	s.cfg.Logger = slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	s.ok(s.sync(db, "site"))
	s.restores(archive.Target{}, db)
	return log.String()
}

func TestRestartDuringTheFirstBaseReportsNoLoss(t *testing.T) {
	withSite(t, func(s *site) {
		s.commit(s.db, "first")
		if warnings := s.restartDuringFirstBase(s.db); warnings != "" {
			s.Errorf("the database has lost nothing, but the log has:\n%s", warnings)
		}
	})
}

func TestRestartAfterALossNamesTheRunThatHasTheLostCommits(t *testing.T) {
	withSite(t, func(s *site) {
		reverted := s.clone(s.commit(s.db, "first"))
		s.commit(s.db, "lost")
		s.ok(s.sync(s.db, "site"))
		run := s.timelines()[0].Run
		if warnings := s.restartDuringFirstBase(reverted); !strings.Contains(warnings, "restore the backup with -run "+run) {
			s.Errorf("no warning advises run %s:\n%s", run, warnings)
		}
		s.restores(archive.Target{Run: run}, s.db)
	})
}

func TestBaseThatCannotBeResumedLeavesNoParts(t *testing.T) {
	withSite(t, func(s *site) {
		s.fillPart(0)
		s.commit(s.db, "second part")
		s.failPart(1, errStore)
		s.fails(s.sync(s.db, "site"), errStore, "")
		s.pack(s.db, s.commit(s.db, "packed beyond the base"))
		s.store.setHook(nil)
		s.ok(s.sync(s.db, "site"))
		s.count("parts", len(s.store.keys(".tar.zst")), 1)
		s.restores(archive.Target{}, s.db)
	})
}

func (s *site) verify() {
	s.Helper()
	_, err := s.open().Verify(s.Context(), archive.VerifyOptions{})
	s.ok(err)
}
