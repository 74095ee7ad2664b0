// The behaviour of all pages: the confirmation dialog, copy buttons, keys, and updates that do not disturb the reader.
(() => {
  "use strict";

  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("dialog"));
  const dialogBody = /** @type {HTMLElement} */ (document.getElementById("dialog-body"));
  const FOCUSABLE = "a[href], button, summary, [tabindex]";

  /** Loads the next page after a change, or else opens the dialog with a preview or an error. */
  function showDialog() {
    const outcome = dialogBody.querySelector("[data-outcome]");
    if (outcome instanceof HTMLElement) {
      sessionStorage.setItem("outcome", outcome.textContent ?? "");
      sessionStorage.setItem("tone", outcome.dataset.outcome ?? "");
      sessionStorage.setItem("undo", outcome.dataset.undo ?? "");
      if (outcome.dataset.address) location.assign(outcome.dataset.address);
      else location.reload();
    } else if (!dialog.open) {
      dialog.showModal();
    }
  }

  function showOutcomeOfLastChange() {
    const message = sessionStorage.getItem("outcome");
    const undo = sessionStorage.getItem("undo");
    const tone = sessionStorage.getItem("tone");
    for (const key of ["outcome", "undo", "tone"]) sessionStorage.removeItem(key);
    const notice = document.getElementById("outcome");
    if (!message || !notice) return;

    Object.assign(notice, { textContent: message, className: `notice ${tone}`, hidden: false });
    if (undo) {
      const button = Object.assign(document.createElement("button"), { type: "button", textContent: "Undo" });
      Object.assign(button.dataset, { hxPost: undo, hxTarget: "#dialog-body" });
      notice.append(button);
    }
    document.getElementById("main")?.focus({ preventScroll: true });
  }

  /** @param {HTMLElement} button */
  async function copyTextBefore(button) {
    const source = /** @type {Element} */ (button.previousElementSibling);
    try {
      await navigator.clipboard.writeText(source.textContent ?? "");
      button.textContent = "Copied";
    } catch {
      // Only loopback and HTTPS have the clipboard.
      getSelection()?.selectAllChildren(source);
    }
  }

  document.addEventListener("click", ({ target }) => {
    if (!(target instanceof HTMLElement)) return;
    if (target.matches("[data-close]")) dialog.close();
    if (target.matches("[data-copy]")) void copyTextBefore(target);
  });

  // A download contains what the search form says now, also if the form has not been submitted.
  for (const type of ["click", "auxclick", "contextmenu"]) {
    document.addEventListener(type, ({ target }) => {
      const form = document.querySelector("form.record-search");
      if (!(target instanceof HTMLAnchorElement && target.matches("[data-download]") && form instanceof HTMLFormElement)) return;
      const values = [...new FormData(form)].filter(([, value]) => value !== "");
      target.search = String(new URLSearchParams(/** @type {string[][]} */ (values)));
    });
  }

  // An element with `data-key` is focused or clicked by that key.
  document.addEventListener("keydown", (event) => {
    const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
    if (isTyping || dialog.open || event.ctrlKey || event.metaKey || event.altKey) return;
    const element = document.querySelector(`[data-key="${CSS.escape(event.key)}"]`);
    if (!(element instanceof HTMLElement)) return;
    event.preventDefault();
    if (element instanceof HTMLInputElement) element.focus();
    else element.click();
  });

  // The button of a change has all its values in its address. htmx would add the fields of a form around the button.
  document.addEventListener("htmx:config:request", ({ target, detail }) => {
    if (target instanceof HTMLButtonElement && target.type === "button") detail.ctx.request.body = new FormData();
  });

  document.addEventListener("htmx:after:settle", ({ target }) => target === dialogBody && showDialog());

  document.addEventListener("htmx:error", () => {
    const textContent = "The console did not respond. If you confirmed a change, check whether it was made.";
    dialogBody.replaceChildren(Object.assign(document.createElement("p"), { className: "notice bad", textContent }));
    showDialog();
  });

  /** Identifies a focusable element across an update. @param {Element} element */
  const identity = (element) => ["href", "hx-post", "aria-label"].map((name) => element.getAttribute(name)).join();
  /** @type {{ focus: string | undefined, scroll: number[] }} */
  let beforeUpdate = { focus: undefined, scroll: [] };

  // An update replaces elements, which would lose the keyboard focus and the scroll position of tables.
  document.addEventListener("htmx:before:swap", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.region)) return;
    const focused = document.activeElement;
    beforeUpdate = {
      focus: focused && target.contains(focused) ? identity(focused) : undefined,
      scroll: [...target.querySelectorAll(".scroll")].map((element) => element.scrollLeft),
    };
  });

  document.addEventListener("htmx:after:settle", ({ target }) => {
    if (!(target instanceof HTMLElement && target.dataset.region)) return;
    target.closest(".health")?.classList.remove("stale");
    // An element with `data-rows-max` receives its new rows at the top.
    while (target.children.length > Number(target.dataset.rowsMax)) target.lastElementChild?.remove();
    target.querySelectorAll(".scroll").forEach((element, index) => (element.scrollLeft = beforeUpdate.scroll[index] ?? 0));
    if (beforeUpdate.focus === undefined || target.contains(document.activeElement)) return;
    const successor = [...target.querySelectorAll(FOCUSABLE)].find((element) => identity(element) === beforeUpdate.focus);
    if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
  });

  // A hidden tab has no stream, so each statement of health is out of date until its next update.
  document.addEventListener("visibilitychange", () => {
    if (!document.hidden) return;
    for (const region of document.querySelectorAll("[data-region]")) region.closest(".health")?.classList.add("stale");
  });

  // A page that the browser restores from its cache would show old health.
  window.addEventListener("pageshow", ({ persisted }) => persisted && location.reload());

  showOutcomeOfLastChange();
})();
