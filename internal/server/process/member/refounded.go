package member

// hintForce is the step after -refound. Reverted hosts may have later commits, on top of old data.
const hintForce = "run zeoraid switchover -force on the surviving host with the latest data, preferring one that was not reverted to a snapshot"

// Refounded reports whether -refound has replaced an earlier store, and its membership records with it.
func (s election) Refounded() bool {
	s.s.mu.Lock()
	defer s.s.mu.Unlock()
	return s.s.store.Generation > 0
}

// UsedRefound reports whether a start with -refound would ignore the flag.
func UsedRefound(dir string) bool {
	pending, err := stateDir(dir).refoundPending(true)
	return !pending && err == nil
}

// AllowRefound makes the next [Spec.Refound] apply, as a start without the flag does.
func AllowRefound(dir string) error {
	_, err := stateDir(dir).refoundPending(false)
	return err
}

// runRestore is the way out of a lost quorum. The member process does not know its server's file.
const runRestore = "run zeoraid restore -config FILE on "
