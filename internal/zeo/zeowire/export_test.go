package zeowire

// AppendMsgpack encodes one value, whereas the product encodes only whole messages.
func AppendMsgpack(dst []byte, v Value) ([]byte, error) {
	e := msgpackEncoder{dst: dst}
	e.value(v, 0)
	if e.reason != "" {
		return dst, &EncodeError{Encoding: Msgpack, Reason: e.reason}
	}
	return e.dst, nil
}
