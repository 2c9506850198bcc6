package httpapi

import (
	_ "embed"
	"net/http"
	"sync"

	"go.yaml.in/yaml/v3"
)

// openAPI describes the routes. It is YAML so that it can be read and changed by hand; a test
// compares it with the routes and their answers.
//
//go:embed openapi.yaml
var openAPI []byte

var description = sync.OnceValues(func() (d map[string]any, err error) {
	if err = yaml.Unmarshal(openAPI, &d); err == nil {
		describeSettings(d)
	}
	return d, err
})

func describe(c *call) error {
	d, err := description()
	if err != nil {
		return err
	}
	return c.answer(http.StatusOK, d)
}
