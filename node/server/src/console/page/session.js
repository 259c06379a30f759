// Coming in, and asking this node.

const TOKEN = "meridian-console-token";
const state = { me: null, cluster: null, tab: "Zones", keyspace: "default", waits: 0, notice: {} };

async function ask(what, asked = {}, timeoutMs = 20_000) {
    const token = sessionStorage.getItem(TOKEN);
    const headers = { "content-type": "application/json", "x-console-token": token ?? "" };
    const sent = fetch(`/api/${what}`, { method: "POST", headers, body: JSON.stringify(asked), signal: AbortSignal.timeout(timeoutMs) });
    const noResponse = () => Promise.reject(new Error("The node did not respond. If you requested a change, it may or may not have been applied."));
    const answer = await sent.catch(noResponse);
    // The timeout also covers the body, so a response with status 200 can still be incomplete.
    const told = await answer.json().catch(answer.ok ? noResponse : () => ({ message: answer.statusText }));
    if (answer.ok) return told;
    // The rejection of an earlier session must not end one that has started since the request was sent.
    if (answer.status === 401 && state.me && token === sessionStorage.getItem(TOKEN)) leave(told.message);
    throw Object.assign(new Error(told.message), { isStranger: answer.status === 401 });
}

function notice(text, more = {}) {
    state.notice = { text, ...more };
    show();
}

// What somebody waits for: a spinner tells, and so does a failure.
async function busy(work) {
    state.waits += 1;
    const done = work().catch((error) => notice(error.message, { isBad: true }));
    show();
    await done;
    state.waits -= 1;
    show();
}

// Asks for what a page shows under a name. An answer that a later question has overtaken is dropped.
const lastAsked = {};
async function load(name, what, asked) {
    lastAsked[name] = asked;
    const told = await ask(what, asked);
    if (lastAsked[name] === asked && state.me) state[name] = { ...told, of: asked };
    return lastAsked[name] === asked;
}

function forget(...names) {
    for (const name of names) state[name] = lastAsked[name] = null;
}

const act = (what, asked, words) => busy(async () => {
    await ask(what, asked);
    notice(`Done: ${words}`);
});

function leave(why) {
    sessionStorage.removeItem(TOKEN);
    forget("me", "cluster", ...Object.keys(lastAsked));
    notice(why);
}

async function begin() {
    Object.assign(state, { me: await ask("me"), tab: "Zones", notice: {} });
    await see();
    await openRequestedAddress();
}

const enter = (how, asked) => busy(async () => {
    sessionStorage.setItem(TOKEN, (await ask(how, asked)).token);
    await begin();
});

function showDoor() {
    return [make("h2", {}, "Log in to the console"),
        make("p", {}, "Enter your user name and password, or get a single-use login link by running ", make("code", {}, "kv console")),
        form(({ user, password }) => enter("login", { user: user.value, password: password.value }),
            make("label", {}, "User", make("input", { name: "user", autocomplete: "username", required: true })),
            make("label", {}, "Password", make("input", { name: "password", type: "password", autocomplete: "current-password", required: true })),
            make("button", { class: "main", type: "submit" }, "Log in")),
        make("button", { onclick: () => enter("certificate", {}) }, "Log in with a client certificate")];
}
