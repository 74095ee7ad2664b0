// The page Replay: the address follows the cursor, and a change of pace continues from the cursor.
(() => {
  "use strict";

  /** Browsers limit how often a page may replace its address. */
  const ADDRESS_INTERVAL_MS = 500;

  document.addEventListener("htmx:after:settle", ({ target }) => {
    const link = target instanceof Element && target.querySelector("a[data-follow]");
    if (link instanceof HTMLAnchorElement) location.replace(link.href);
  });

  const form = document.getElementById("pace");
  const windowForm = document.querySelector("form.window");
  if (!(form instanceof HTMLFormElement && windowForm instanceof HTMLFormElement)) return;
  const windowFields = ["from", "length"].map((name) => /** @type {HTMLInputElement} */ (windowForm.elements.namedItem(name)));

  // A copy and a playback use the window that is typed, also if it has not been submitted.
  document.addEventListener("htmx:config:request", (event) => {
    if (!(event.target instanceof Element) || !event.target.matches("main form.change")) return;
    const body = /** @type {FormData} */ (event.detail.ctx.request.body);
    for (const { name, value } of windowFields) body.set(name, value);
  });
  form.addEventListener("click", (event) => {
    const isEdited = windowFields.some((input) => input.value !== input.defaultValue);
    if (!isEdited || isPlaying() || !(event.target instanceof Element) || !event.target.closest("[data-pause]")) return;
    event.stopPropagation();
    windowForm.requestSubmit();
  });

  const field = (/** @type {string} */ name) => /** @type {HTMLInputElement} */ (form.elements.namedItem(name));
  const isPlaying = () => !["paused", "ended"].includes(document.body.dataset.stream ?? "");
  let timer = 0;

  const writeAddress = () => {
    clearTimeout(timer);
    timer = 0;
    history.replaceState(null, "", `${form.dataset.address}&cursor=${field("cursor").value}`);
  };

  document.addEventListener("console:cursor", (event) => {
    field("cursor").value = /** @type {CustomEvent<string>} */ (event).detail;
    if (isPlaying()) timer ||= window.setTimeout(writeAddress, ADDRESS_INTERVAL_MS);
    else writeAddress();
  });
  document.addEventListener("console:stream", () => isPlaying() || writeAddress());

  form.addEventListener("change", ({ target }) => {
    sessionStorage.setItem("pace-focus", /** @type {HTMLInputElement} */ (target).name);
    field("play").value = isPlaying() ? "true" : "";
    const values = [...new FormData(form)].filter(([, value]) => value !== "");
    location.replace(`${form.getAttribute("action")}?${new URLSearchParams(/** @type {string[][]} */ (values))}`);
  });

  // The new page returns the keyboard focus to the field that was changed.
  const focused = sessionStorage.getItem("pace-focus");
  sessionStorage.removeItem("pace-focus");
  if (focused) field(focused).focus();
})();
