package opening

// Hidden is a field of a public struct of options that only this module can set. It is embedded under an unexported
// alias, and adds no exported name:
//
//	type serverArgs = opening.Hidden[opening.Client]
//
//	type Options struct{ serverArgs }
//
//	opening.Args(&opts).Replica = true
type Hidden[T any] struct{ value T }

func (h *Hidden[T]) args() *T { return &h.value }

// Args returns the value of the [Hidden] field of options.
func Args[T any](options interface{ args() *T }) *T { return options.args() }
