package release

// TooOldError refuses a host whose release is recognizably too old to share a cluster with this one.
type TooOldError struct {
	Host string // the subject of the message, such as "host two"
}

func (e *TooOldError) Error() string {
	return e.Host + " runs 0.7.0 or earlier; upgrade all hosts to 0.10.0 first, one release at a time"
}
