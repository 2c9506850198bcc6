package console

import (
	"bytes"
	"embed"
	"html/template"
	"io/fs"
	"net/http"
	"sync"
	"time"
)

// web has a template for each page, the templates that pages share in parts, and styles and scripts.
//
//go:embed web
var web embed.FS

// staticFiles are the files that a browser loads with a page. Each is joined from the files that
// match a pattern, in the order of their names. A script keeps its names inside a function, and
// talks to other scripts by events of the document.
var staticFiles = map[string]string{
	"console.css": "web/styles/*.css",
	"console.js":  "web/scripts/*.js",
	"icon.svg":    "web/icon.svg",
}

func serveJoined(name, pattern string) http.HandlerFunc {
	var joined []byte
	files, _ := fs.Glob(web, pattern) // the patterns are valid, and embedded files can be read
	for _, file := range files {
		content, _ := web.ReadFile(file)
		joined = append(joined, content...)
	}
	return func(w http.ResponseWriter, r *http.Request) {
		http.ServeContent(w, r, name, time.Time{}, bytes.NewReader(joined))
	}
}

// sharedTemplates are the layout and the parts. Only copies of them are executed.
var sharedTemplates = sync.OnceValue(func() *template.Template {
	return template.Must(template.New("layout.html").Funcs(functions).Funcs(new(caller).nameFunctions()).ParseFS(web, "web/layout.html", "web/parts/*.html"))
})

// parsePage returns the template of a page for one request. Keeping all of them would take 4 MiB, which a small
// node needs for its messages.
func parsePage(name string) *template.Template {
	return template.Must(template.Must(sharedTemplates().Clone()).ParseFS(web, "web/"+name+".html"))
}
