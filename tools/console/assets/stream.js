// The page's stream of server-sent events. The attribute `data-events` of the body holds its address. htmx swaps each event into the
// element whose `data-region` is the event's name, as that element's `hx-swap` says.
//
// An EventSource cannot pause, and it does not notice a server that has stopped sending. This wrapper does both. It also closes the
// stream while the tab is hidden: the console then has no work, and browsers allow only six connections to one host.
// htmx's extension hx-sse cannot replace this wrapper: it does not notice silence either, nor retry a first connection that fails.
//
// The attribute `data-stream` of the body holds the state. A button with `data-pause` toggles between paused and live, and one with
// `data-step` opens the stream with the parameter `step=true`, for which the server sends one item and ends.
// While the page's own stream is paused or has ended, another stream reports only the connection.
(() => {
  "use strict";

  /** @typedef {"connecting" | "live" | "paused" | "ended" | "lost"} State */
  /** @typedef {"updates" | "step" | "connection"} Purpose */

  /** The console sends an event at least every 4 seconds. */
  const SILENCE_MS_MAX = 7000;
  const RETRY_MS = 1500;
  const LABELS = { connecting: "", live: "Live", paused: "Paused", ended: "Connected", lost: "Disconnected" };
  const UPDATES = document.body.dataset.events ?? "";
  const CONNECTION_ONLY = `${document.documentElement.dataset.root}connection`;
  const QUERY = new URLSearchParams(location.search);

  class PausableSource {
    /** @type {EventSource | null} */
    #source = null;
    #cursor = QUERY.get("cursor") ?? /** @type {string | undefined} */ (history.state?.tailStart) ?? "";
    #timer = 0;
    /** @type {Purpose} */
    #purpose = "updates";
    #isLost = false;

    start() {
      document.addEventListener("visibilitychange", () => this.#followVisibility());
      window.addEventListener("pagehide", () => this.close());
      document.addEventListener("click", (event) => this.#onClick(event));
      if (this.state === "paused") this.#purpose = "connection";
      this.#setState(this.state);
      this.#followVisibility();
    }

    get state() {
      return /** @type {State} */ (document.body.dataset.stream);
    }

    close() {
      clearTimeout(this.#timer);
      this.#source?.close();
      this.#source = null;
    }

    #followVisibility() {
      if (this.#purpose === "step") return;
      if (this.state === "live") this.#setState("connecting");
      if (document.hidden) this.close();
      else this.#open(this.#purpose);
    }

    /** @param {"paused" | "ended"} state */
    #stop(state) {
      this.#purpose = "connection";
      this.#setState(state);
      this.#followVisibility();
    }

    /** @param {MouseEvent} event */
    #onClick({ target }) {
      if (!(target instanceof Element) || this.state === "ended") return;
      if (target.closest("[data-step]")) {
        // A step that is still under way would be lost.
        if (this.#purpose === "step") return;
        this.#setState("paused");
        this.#open("step");
      } else if (target.closest("[data-pause]") && this.state === "paused") {
        this.#setState("connecting");
        this.#open("updates");
      } else if (target.closest("[data-pause]")) {
        this.#stop("paused");
      }
    }

    /** @param {Purpose} purpose */
    #open(purpose) {
      this.close();
      this.#purpose = purpose;
      const address = new URL(purpose === "connection" ? CONNECTION_ONLY : UPDATES, location.href);
      if (this.#cursor) address.searchParams.set("cursor", this.#cursor);
      if (purpose === "step") address.searchParams.set("step", "true");
      const source = (this.#source = new EventSource(address));
      const onLost = () => {
        this.close();
        this.#setLost(true);
        document.dispatchEvent(new Event("console:lost"));
        this.#setState(purpose === "updates" ? "lost" : this.state);
        this.#timer = window.setTimeout(() => this.#open(purpose), RETRY_MS);
      };
      const onAlive = () => {
        clearTimeout(this.#timer);
        this.#timer = window.setTimeout(onLost, SILENCE_MS_MAX);
        this.#setLost(false);
        this.#setState(purpose === "updates" ? "live" : this.state);
      };
      this.#timer = window.setTimeout(onLost, SILENCE_MS_MAX);
      source.addEventListener("error", onLost);
      source.addEventListener("connection", onAlive);
      source.addEventListener("end", () => this.#stop(purpose === "step" ? "paused" : "ended"));
      for (const region of document.querySelectorAll("[data-region]")) {
        source.addEventListener(region.getAttribute("data-region") ?? "", (event) => this.#update(region, event));
      }
    }

    /** @param {Element} region @param {MessageEvent<string>} event */
    #update(region, { data, lastEventId }) {
      if (lastEventId && lastEventId !== this.#cursor) {
        // The history entry keeps the start of a tail, so that Back shows its records again.
        if (!this.#cursor && QUERY.get("tail") === "true") history.replaceState({ tailStart: lastEventId }, "");
        this.#cursor = lastEventId;
        document.dispatchEvent(new CustomEvent("console:cursor", { detail: this.#cursor }));
      }
      void htmx.swap({ text: data, sourceElement: region, target: region, swap: region.getAttribute("hx-swap") ?? "innerHTML" });
    }

    /** @param {State} state */
    #setState(state) {
      const hasChanged = state !== this.state;
      document.body.dataset.stream = state;
      const label = document.getElementById("stream-state");
      if (label) label.textContent = LABELS[this.#isLost ? "lost" : state];
      if (hasChanged) document.dispatchEvent(new CustomEvent("console:stream", { detail: state }));
    }

    /** @param {boolean} isLost */
    #setLost(isLost) {
      if (isLost === this.#isLost) return;
      this.#isLost = isLost;
      const advice = document.getElementById("sign-out")
        ? "This page keeps trying."
        : "If it was restarted, open the new link from its terminal.";
      const banner = Object.assign(document.createElement("p"), {
        className: "banner",
        textContent: `The connection to the console is lost. ${advice}`,
      });
      document.getElementById("console-lost")?.replaceChildren(...(isLost ? [banner] : []));
    }
  }

  new PausableSource().start();
})();
