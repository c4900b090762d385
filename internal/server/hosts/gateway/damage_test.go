package gateway_test

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/filestorage"
)

func TestAStandbyAvoidsTheKnownDamageOfItsBackend(t *testing.T) {
	t.Parallel()
	s := newSiteWith(t, filestorage.Sync, nil) // for checksums
	standby := s.hosts[1]
	standby.unchecked.Store(true)
	s.restart(s.hosts[0])
	c := s.client(standby)
	s.commit(c, 1, "balance=1000")
	s.commit(c, 2, "later")
	s.awaitLocalReads(c, standby, 2)

	backend, _ := standby.exporters["1"].Hold()
	log, err := os.ReadFile(backend.Name())
	s.check(err)
	file, err := os.OpenFile(backend.Name(), os.O_WRONLY, 0)
	s.check(err)
	_, err = file.WriteAt([]byte("balance=9"), int64(bytes.LastIndex(log, []byte("balance=1"))))
	s.check(errors.Join(err, file.Close()))
	s.wantData(c, 1, "balance=9000")

	_, err = s.mirror().Verify(t.Context(), raidstorage.VerifyOptions{KeepAll: true})
	s.check(err)
	s.commit(c, 2, "relays the state of the backend")
	for range 2 * len(s.hosts) { // the leader's backends take turns
		s.wantData(c, 1, "balance=1000")
	}

	_, err = s.mirror().Verify(t.Context(), raidstorage.VerifyOptions{Repair: true})
	s.check(err)
	s.awaitLocalReads(c, standby, 1)
	s.wantData(c, 1, "balance=1000")
}
