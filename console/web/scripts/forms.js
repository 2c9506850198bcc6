// Forms know the page that they are on, and the designer answers while its form is changed.
(() => {
  "use strict";
  function setBack() {
    for (const back of document.querySelectorAll("input[name=back]")) {
      if (back instanceof HTMLInputElement && !back.value) back.value = location.pathname + location.search;
    }
  }

  const form = document.querySelector("form[data-auto]");
  let timer = 0;
  if (form instanceof HTMLFormElement) {
    form.addEventListener("input", () => {
      clearTimeout(timer);
      timer = setTimeout(() => {
        const values = [...new FormData(form)].map(([name, value]) => [name, String(value)]);
        history.replaceState(null, "", `${location.pathname}?${new URLSearchParams(values)}`);
        document.dispatchEvent(new Event("page:read"));
      }, 300);
    });
  }

  document.addEventListener("page:updated", setBack);
  setBack();
})();
