// Selects all messages of a list at once, counts the selected ones, and enables their buttons.
(() => {
  "use strict";

  /** @type {(selector: string) => HTMLInputElement[]} */
  const inputs = selector => [...document.querySelectorAll(selector)].flatMap(e => (e instanceof HTMLInputElement ? [e] : []));
  const boxes = () => inputs("input[form=selection]");

  function count() {
    const all = boxes(), selected = all.filter(box => box.checked).length;
    for (const every of inputs("#select-all")) {
      every.hidden = false;
      every.checked = selected > 0 && selected === all.length;
      every.indeterminate = selected > 0 && selected < all.length;
    }
    for (const button of document.querySelectorAll("#selection button")) button.toggleAttribute("disabled", selected === 0);
    document.getElementById("selected")?.replaceChildren(`${selected} selected`);
  }

  document.addEventListener("change", ({target}) => {
    if (target instanceof HTMLInputElement && target.id === "select-all") {
      for (const box of boxes()) box.checked = target.checked;
    }
    count();
  });
  document.addEventListener("page:updated", count);
  addEventListener("pageshow", count); // the browser restores the boxes after it has run the scripts
})();
