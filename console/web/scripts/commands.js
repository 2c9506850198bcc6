// A click on a command selects it.
(() => {
  "use strict";
  document.addEventListener("click", ({target}) => {
    const command = target instanceof Element && target.closest(".command");
    if (command) getSelection()?.selectAllChildren(command);
  });
})();
