// The designer answers while its form is changed.
(() => {
  "use strict";
  const form = document.querySelector("form[data-auto]");
  if (!(form instanceof HTMLFormElement)) return;
  let timer = 0;
  form.addEventListener("input", () => {
    clearTimeout(timer);
    timer = setTimeout(() => {
      const values = [...new FormData(form)].map(([name, value]) => [name, String(value)]);
      history.replaceState(null, "", `${location.pathname}?${new URLSearchParams(values)}`);
      document.dispatchEvent(new Event("page:read"));
    }, 300);
  });
})();
