//go:build !linux

package presence

func (Lock) share(span)                  {}
func (Lock) unlock()                     {}
func (Lock) findOther(span) (span, bool) { return span{}, false }
