"use strict";
// Live pages are read again every five seconds. Only what differs is changed, so that the focus,
// a selection and half-written input stay. Without this script, every page still works.
(() => {
  const every = 5000;
  const same = (a, b) => a.nodeType === b.nodeType && a.nodeName === b.nodeName && (a.id || "") === (b.id || "");

  // update makes the children of old like those of next.
  const update = (old, next) => {
    const byID = new Map([...old.children].filter(e => e.id).map(e => [e.id, e]));
    let at = old.firstChild;
    for (const want of [...next.childNodes]) {
      let have = want.id ? byID.get(want.id) : at && same(at, want) ? at : null;
      if (!have) {
        old.insertBefore(want, at);
        continue;
      }
      if (have !== at) old.insertBefore(have, at);
      at = have.nextSibling;
      if (have.isEqualNode(want)) continue;
      if (have.contains(document.activeElement) && have.matches("form")) continue;
      if (have.nodeType !== Node.ELEMENT_NODE) {
        have.nodeValue = want.nodeValue;
        continue;
      }
      if (have.matches("details")) want.open = have.open;
      for (const a of [...have.attributes]) if (!want.hasAttribute(a.name)) have.removeAttribute(a.name);
      for (const a of want.attributes) if (have.getAttribute(a.name) !== a.value) have.setAttribute(a.name, a.value);
      update(have, want);
    }
    while (at) {
      const gone = at;
      at = at.nextSibling;
      gone.remove();
    }
  };

  let reads = 0;
  const read = async address => {
    const lost = document.getElementById("lost"), number = ++reads;
    try {
      const answer = await fetch(address, {signal: AbortSignal.timeout(10000)});
      if (answer.status === 401) return location.reload(); // the login has ended
      const next = new DOMParser().parseFromString(await answer.text(), "text/html");
      if (number !== reads) return; // a later answer may have overtaken this one
      const main = next.querySelector("main");
      if (!main) throw new Error("no page");
      lost.hidden = true;
      const focus = document.activeElement;
      for (const id of ["main", "where"]) update(document.getElementById(id), next.getElementById(id));
      if (focus !== document.activeElement) focus.focus({preventScroll: true}); // its row was moved
      wire();
    } catch {
      lost.hidden = false;
    }
  };

  const wire = () => {
    for (const back of document.querySelectorAll("input[name=back]")) {
      if (!back.value) back.value = location.pathname + location.search;
    }
  };

  const refresh = async () => {
    if (!document.hidden && document.querySelector("main[data-live]")) await read(location.href);
    setTimeout(refresh, every);
  };

  // The designer answers while its form is changed.
  const form = document.querySelector("form[data-auto]");
  let timer;
  form?.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(() => {
      const address = location.pathname + "?" + new URLSearchParams(new FormData(form));
      history.replaceState(null, "", address);
      read(address);
    }, 300);
  });

  // A click on a command selects it.
  document.addEventListener("click", e => {
    const command = e.target.closest?.(".command");
    if (command) getSelection().selectAllChildren(command);
  });

  wire();
  setTimeout(refresh, every);
})();
