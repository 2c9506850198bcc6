// A flow that is wider than the window opens on the chosen queue, or on the worst badge. After that, only
// the user scrolls it.
(() => {
  "use strict";

  function reveal() {
    const flow = document.getElementById("flow");
    if (!flow) return; // an update may bring it
    document.removeEventListener("page:updated", reveal);
    const box = [".focus", ".urgent", ".blocked", ".marked"].map(kind => flow.querySelector(`.box${kind}`)).find(Boolean);
    if (!box) return;
    const {left, width} = box.getBoundingClientRect();
    flow.scrollLeft += left - flow.getBoundingClientRect().left - (flow.clientWidth - width) / 2;
  }

  document.addEventListener("page:updated", reveal);
  reveal();
})();
