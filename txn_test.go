package raidstorage

import "testing"

// After a full disk, the spool would have a hole, and every backend would commit its zeros.
func TestRecordThatCannotBeSpooledIsRefused(t *testing.T) {
	onScripts(t, "failed write", 0, []string{""}, func(t *testing.T, m *scriptedMirror) {
		txn, err := m.Begin(t.Context(), Meta{})
		mustScript(t, err)
		defer txn.Abort(t.Context())
		log := &txn.(*mirrorTxn).log
		log.limit = 1
		mustScript(t, txn.Store(t.Context(), 1, 0, []byte("spooled")))
		mustScript(t, log.file.Close())
		if err := txn.Store(t.Context(), 2, 0, []byte("lost")); err == nil {
			t.Error("the record was accepted")
		}
	})
}
