package txlink

import "context"

// Certifier is a storage that can stop reporting a transaction as damaged.
type Certifier interface {
	// Certify declares transaction tid intact as it is: it clears the damage mark, and recomputes the checksum.
	Certify(ctx context.Context, tid uint64) error
}

// SetCertifier makes [CertifierOf] return c. The storage must not be in use yet.
func SetCertifier(l *Link, c Certifier) { l.certifier = c }

// CertifierOf returns the certifier of s or of the storage that s wraps, or nil. S is as for [Of].
func CertifierOf[S any](s S) Certifier {
	switch s := any(s).(type) {
	case Certifier:
		return s
	case interface{ link() *Link }:
		return s.link().certifier
	case interface{ Unwrap() S }:
		return CertifierOf(s.Unwrap())
	}
	return nil
}
