package modeltest

import (
	"reflect"
	"strings"
	"unsafe"
)

// attempt runs an operation that is all or nothing. If do returns false, it restores the
// previous state of the model. Pointers into the model from before the call are invalid
// then.
func (m *Model) attempt(do func() bool) {
	before := (&copier{map[unsafe.Pointer]reflect.Value{}}).value(reflect.ValueOf(m).Elem())
	m.attempting, m.refusedShortfall, m.refusedFull = true, nil, nil
	for _, q := range m.queues {
		q.stored, q.freed, q.readied = amount{}, amount{}, amount{}
		for _, msg := range q.messages {
			msg.countsReady = msg.isLimited()
		}
		q.storedLimited = 0
		q.readyBefore = q.beyondAwaited(q.readyUse())
		q.couldEvict = q.dlq != nil && q.oldest() != nil
	}
	m.startSubqueueCount()
	done := do()
	for _, q := range m.queues {
		q.attemptSubqueues, q.newTenants = nil, nil
	}
	shortfall, work := m.refusedShortfall, m.work
	if !done {
		reflect.ValueOf(m).Elem().Set(before)
		m.work = work
	}
	m.attempting, m.refusedShortfall, m.refusedFull = false, nil, nil
	if !done && shortfall != nil {
		m.listShortfall(m.queuesByID[shortfall.queue], *shortfall)
	}
}

// copier makes a deep copy. It copies a value once, however many pointers there are to it.
type copier struct {
	seen map[unsafe.Pointer]reflect.Value
}

// isModelType reports whether a type is of this package. Values of other packages are never
// changed, so they are not copied.
func isModelType(t reflect.Type) bool { return strings.HasSuffix(t.PkgPath(), "/modeltest") }

func (c *copier) value(v reflect.Value) reflect.Value {
	switch v.Kind() {
	case reflect.Pointer:
		return c.pointer(v)
	case reflect.Struct:
		return c.structure(v)
	case reflect.Slice:
		if v.IsNil() || v.Type().Elem().Kind() == reflect.Uint8 {
			return v
		}
		out := reflect.MakeSlice(v.Type(), v.Len(), v.Len())
		for i := range v.Len() {
			out.Index(i).Set(c.value(v.Index(i)))
		}
		return out
	case reflect.Map:
		if v.IsNil() {
			return v
		}
		out := reflect.MakeMapWithSize(v.Type(), v.Len())
		for i := v.MapRange(); i.Next(); {
			out.SetMapIndex(c.value(i.Key()), c.value(i.Value()))
		}
		return out
	}
	return v
}

func (c *copier) pointer(v reflect.Value) reflect.Value {
	if v.IsNil() || !isModelType(v.Type().Elem()) {
		return v
	}
	if done, ok := c.seen[v.UnsafePointer()]; ok {
		return done
	}
	out := reflect.New(v.Type().Elem())
	c.seen[v.UnsafePointer()] = out
	out.Elem().Set(c.value(v.Elem()))
	return out
}

func (c *copier) structure(v reflect.Value) reflect.Value {
	out := reflect.New(v.Type()).Elem()
	out.Set(v)
	if !isModelType(v.Type()) {
		return out
	}
	for i := range out.NumField() {
		field := out.Field(i)
		// Reflection does not write fields that are not exported.
		field = reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Elem()
		field.Set(c.value(field))
	}
	return out
}
