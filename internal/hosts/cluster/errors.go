package opening

// YieldError ends a term as a switchover does, so that host Next, which may be the leader itself, can open the
// mirrors for a restore.
type YieldError struct{ Next string }

func (e *YieldError) Error() string { return "host " + e.Next + " needs the mirrors for a restore" }
